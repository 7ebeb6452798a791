"""Types commands into a shell, with ssh or telnet, and expects exactly their echo, their output and the prompt."""

import itertools
import subprocess

from trial import HOST, LAB, PORT, expect_read, run


def client():
    if PORT == 22:
        command, prompt = ["ssh", *open(f"{LAB}/ssh-options").read().splitlines(), "-tt", HOST], b"$ "
    else:
        command, prompt = ["telnet", "-E", HOST], b"# "
    program = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def enter(line, output):
        program.stdin.write(line + b"\n")
        program.stdin.flush()
        expect_read(program.stdout, line + b"\r\n" + output + prompt)

    greeting = b""
    while not greeting.endswith(prompt):
        if not (byte := program.stdout.read(1)):
            raise EOFError(f"no prompt after {greeting}")
        greeting += byte
    enter(b"cd /usr/share", b"")
    for n in itertools.count(1):
        enter(b"echo $((n += 1)) $PWD", b"%d /usr/share\r\n" % n)
        yield


run(client)
