"""Runs pgbench, which also works between the steps. A step ends when each of its clients has made a new transaction."""

import os
import select
import subprocess

from trial import ARGUMENTS, HOST, PORT, WrongResponse, run

SHARED = "shared" in ARGUMENTS
CLIENTS = 8 if SHARED else 4


def next_commit(output):
    """Returns the number of the next client that has committed."""
    line = output.readline().decode().strip()
    if line.startswith("committed "):
        return int(line.split()[1])
    if line.startswith("got "):
        raise WrongResponse(line)
    raise ConnectionError(line or "pgbench has ended")


def client():
    script = os.path.join(os.path.dirname(__file__), "pgbench.sql")
    command = ["pgbench", f"--host={HOST}", f"--port={PORT}", "--username=app", f"--client={CLIENTS}", "--protocol=prepared"]
    command += ["--define=shared=1", f"--jobs={CLIENTS}"] if SHARED else ["--define=shared=0", "--rate=40"]
    command += ["--time=3600", "--no-vacuum", f"--file={script}", "--define=wanted=0", "postgres"]
    environment = {**os.environ, "PGPASSWORD": "secret"}
    output = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, bufsize=0).stdout
    output.readline()  # its version
    while True:
        while select.select([output], [], [], 0)[0]:  # from before this step
            next_commit(output)
        waiting = set(range(CLIENTS))
        while waiting:
            waiting.discard(next_commit(output))
        yield


run(client)
