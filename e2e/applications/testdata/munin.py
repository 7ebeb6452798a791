"""Polls a Munin node with the commands that munin-update sends."""

import re
import socket

from trial import HOST, PORT, expect, run


def client():
    node = socket.create_connection((HOST, PORT)).makefile("rw")

    def ask(command, pattern, end="\n"):
        node.write(command)
        node.flush()
        response = ""
        while not response.endswith(end):
            if not (line := node.readline()):
                raise EOFError(response)
            response += line
        expect([response], re.findall(pattern + re.escape(end), response, re.DOTALL))

    ask("", r"# munin node at s[12]\S*")
    ask("cap multigraph dirtyconfig\n", "cap multigraph dirtyconfig")
    ask("list\n", ".*uptime.*")
    try:
        while True:
            ask("config uptime\n", "graph_title Uptime.*", end="\n.\n")
            ask("fetch uptime\n", r"uptime\.value \d+\.\d\d", end="\n.\n")
            yield
    except GeneratorExit:
        print("quit", file=node, flush=True)


run(client)
