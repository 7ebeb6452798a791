// Package lists provides slice helpers that are not in the standard library.
package lists

import "slices"

// Find returns the first element that matches, or the zero value.
func Find[T any](list []T, matches func(T) bool) (found T) {
	if i := slices.IndexFunc(list, matches); i >= 0 {
		return list[i]
	}
	return found
}
