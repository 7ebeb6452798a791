"""Sends orders with the trader of fix.cc. Each order must be filled once."""

import itertools
from pathlib import Path
from subprocess import PIPE, Popen

from trial import HOST, LAB, PORT, USER, expect_read, run

SESSION = f"""[SESSION]
ConnectionType=initiator
SocketConnectHost={HOST}
SocketConnectPort={PORT}
SenderCompID={USER}
TargetCompID=EXCHANGE
"""


def client():
    settings = Path(f"{LAB}/{USER}.conf")
    settings.write_text(Path("testdata/fix.conf").read_text() + SESSION)
    with Popen([f"{LAB}/fix", "trader", settings], stdin=PIPE, stdout=PIPE) as trader:
        expect_read(trader.stdout, b"logon\n")
        for n in itertools.count(1):
            trader.stdin.write(f"{USER}-{n}\n".encode())
            trader.stdin.flush()
            expect_read(trader.stdout, f"{USER}-{n} {n}\n".encode())
            yield


run(client)
