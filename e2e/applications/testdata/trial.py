"""The client's side of a trial; client_test.go is the other side.

A client is a generator function. It opens one connection, checks each response with expect(), and yields after each step.
A server or a gateway is lost while the client waits at its fifth yield. The client sets no timeouts, and never reconnects.
The end of the input closes the generator, so that the client can log out.
"""

import os
import sys

HOST = sys.argv[1]  # the virtual IP, or the address of `sttcp try`
PORT = int(sys.argv[2])
LAB = sys.argv[3]  # the lab's directory
NUMBER = int(sys.argv[4])  # counts the clients of a trial from 1
USER = ["alice", "bob", "charlotte"][NUMBER - 1]
ARGUMENTS = sys.argv[5:]  # the words after the script's name in the row


class WrongResponse(Exception):
    """The connection works, but the response is not what one server would have given."""


def expect(got, wanted):
    if got != wanted:
        raise WrongResponse(f"got {got!r:.200}, wanted {wanted!r:.200}")


def expect_read(stream, wanted):
    """Reads bytes from a buffered stream. A right part of them, and then the end, is a lost connection."""
    got = stream.read(len(wanted))
    expect(got, wanted[: len(got)])
    if len(got) < len(wanted):
        raise EOFError(f"the stream has ended after {len(got)} of {len(wanted)} bytes")


def run(client, errors=()):
    """Does one step of the client for each line of input, and reports its result on file descriptor 3.

    errors are the exceptions with which the client's library reports a lost connection, besides Python's own.
    Any other exception ends the program, which fails the test.
    """
    os.set_inheritable(3, False)
    results = os.fdopen(3, "w", buffering=1)
    steps = client()
    for _ in sys.stdin:
        try:
            next(steps)
            print("ok", file=results)
        except WrongResponse as e:
            print("wrong", e, file=results)
        except (ConnectionError, EOFError, *errors) as e:
            print("disconnected", repr(e), file=results)
    steps.close()
