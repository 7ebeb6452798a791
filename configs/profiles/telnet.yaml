# Telnet (RFC 854). It has no end mark. As a named exception, each input of the client counts as a boundary.
ports: [23]
first_bytes: '^\x{FFFD}{2}' # IAC and a command; \x{FFFD} matches a byte that is not UTF-8
release: both # a backup that gets the next input early echoes it at another place
boundary: turn
health:
  expect: '(?s).'
  interval: 1s # the server starts a process for each connection
