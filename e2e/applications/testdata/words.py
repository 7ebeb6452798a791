"""Looks words up, with the commands that dict sends (RFC 2229)."""

import itertools
import socket

from trial import HOST, NUMBER, PORT, expect, run

WORDS = ["admiration", "bore", "cynic", "dentist", "egotist", "future"]


def client():
    server = socket.create_connection((HOST, PORT)).makefile("rwb")

    def ask(command, last):
        server.write(command.encode())
        server.flush()
        response = b""
        for line in server:
            response += line
            if line.startswith(last):
                return response
        raise EOFError(response)

    ask("", b"220 ")
    ask('client "dict"\r\n', b"250 ")
    for word in itertools.cycle(WORDS[NUMBER:]):
        response = ask(f'define devil "{word}"\r\n', (b"250 ", b"552 "))
        expect((response[:4], word.upper().encode() in response), (b"150 ", True))
        yield


run(client)
