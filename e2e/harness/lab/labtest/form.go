package labtest

import "os"

// A test has up to three forms, and each form covers what the shorter forms cover:
//
//	short       the default       `make test` and `make test-scenarios`
//	long        STTCP_FULL=1      `make test-full`, which must end within 90 minutes
//	exhaustive  STTCP_FULL=all    `make search FULL=all`: whole matrices and large counts, for hours

// Full reports whether the tests run in their long or in their exhaustive form.
func Full() bool { return os.Getenv("STTCP_FULL") == "1" || Exhaustive() }

// Exhaustive reports whether STTCP_FULL=all requests the exhaustive form of the tests.
func Exhaustive() bool { return os.Getenv("STTCP_FULL") == "all" }

// Size returns the count or the duration for the form in which the tests run.
func Size[T any](short, long, exhaustive T) T {
	switch {
	case Exhaustive():
		return exhaustive
	case Full():
		return long
	}
	return short
}

// Covers reports whether a test runs a cell of its matrix. The short form runs no cell, and the exhaustive form runs all cells.
// The long form runs one cell of each row, and takes the columns in turn.
//
// For a matrix of three lists, let the shortest list be the columns, and pass the sum of the two other indexes as the row. The
// long form then runs each pair of values.
func Covers(row, column, columns int) bool { return Size(false, row%columns == column, true) }
