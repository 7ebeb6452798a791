"""Lets spamd process a mail. A connection has only one request, so each step sends a line, and the last step gets the response."""

import socket

from trial import HOST, NUMBER, PORT, USER, expect, run

STEPS = 10 if NUMBER == 3 else 5  # the third client meets the fault


def client():
    lines = [f"From: {USER}@example.org\r\nSubject: test\r\n\r\n"] + [f"line {n}\r\n" for n in range(1, STEPS)]
    server = socket.create_connection((HOST, PORT))
    server.sendall(f"PROCESS SPAMC/1.5\r\nContent-length: {len(''.join(lines))}\r\n\r\n".encode())
    for line in lines[:-1]:
        server.sendall(line.encode())
        yield
    server.sendall(lines[-1].encode())
    response = server.makefile("rb").read().decode()
    head, mail = response.split("\r\n\r\n", 1)
    expect((head.split()[2], f"Content-length: {len(mail)}" in head, mail.endswith("".join(lines[1:]))), ("EX_OK", True, True))
    yield


run(client)
