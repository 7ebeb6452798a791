// Package conn is the vocabulary that the daemon's parts share with the data plane: connections, their legs, the
// states of servers, commands and events. It does no I/O, and imports no other package of the project.
package conn
