# Modbus TCP.
ports: [502]
first_bytes: '(?s)^.{1,2}\x00\x00\x00' # transaction, protocol 0, and a length below 256
release: both # many devices take one request at a time
health:
  send: "\0\x01\0\0\0\x06\x01\x03\0\0\0\x01" # read holding register 0 of unit 1
  expect: '^\x00\x01\x00\x00\x00' # its value, or an exception
session:
  replay: nothing
  framing: modbus
