"""Logs messages by TCP. The servers never respond, so the client looks for its messages in their files."""

import glob
import itertools
import logging.handlers
import re
import socket
import time

from trial import HOST, LAB, PORT, USER, expect, run


def stored():
    """Returns the numbers of this user's messages at the server that has most of them."""
    files = [open(path).read() for path in glob.glob(f"{LAB}/*-server/messages")]
    return max(([int(n) for n in re.findall(rf"{USER} says (\d+)", text)] for text in files), key=len, default=[])


def client():
    handler = logging.handlers.SysLogHandler((HOST, PORT), socktype=socket.SOCK_STREAM)
    handler.append_nul = False
    for n in itertools.count(1):
        handler.emit(logging.makeLogRecord({"msg": f"app: {USER} says {n}\n", "levelname": "INFO"}))
        while n not in stored():
            time.sleep(0.01)
        expect(stored(), list(range(1, n + 1)))
        yield


run(client)
