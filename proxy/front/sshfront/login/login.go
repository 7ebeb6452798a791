// Package login lets the servers decide whether an SSH client may log in.
package login
