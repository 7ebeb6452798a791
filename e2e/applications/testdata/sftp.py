"""Downloads a file again and again with sftp, by a relative name."""

import os
import subprocess

from trial import HOST, LAB, NUMBER, expect, expect_read, run


def client():
    options = open(f"{LAB}/ssh-options").read().splitlines()
    sftp = subprocess.Popen(["sftp", *options, "-b", "-", HOST], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    files, copy = f"{LAB}/files", f"{LAB}/copy{NUMBER}"

    def enter(command):
        """sftp ends if a command fails. Otherwise the output of pwd shows that the command is done."""
        sftp.stdin.write(f"@{command}\n@pwd\n".encode())
        sftp.stdin.flush()
        expect_read(sftp.stdout, f"Remote working directory: {files}\n".encode())

    enter(f"cd {files}")
    while True:
        enter(f"get small {copy}")
        expect(open(copy).read(), open(f"{files}/small").read())
        os.remove(copy)
        yield


run(client)
