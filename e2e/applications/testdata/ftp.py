"""Downloads a small and a large file in turn, by relative names. The fault meets the large one in its course."""

import ftplib

from trial import HOST, LAB, expect, expect_read, run


def client():
    small, large = (open(f"{LAB}/files/{name}", "rb").read() for name in ("small", "large"))
    ftp = ftplib.FTP(HOST)
    ftp.login()
    ftp.cwd("files")
    ftp.voidcmd("TYPE I")

    def download(name, parts):
        with ftp.transfercmd("RETR " + name) as data, data.makefile("rb") as stream:
            for part in parts[:-1]:
                expect_read(stream, part)
                yield
            expect_read(stream, parts[-1])
            expect(stream.read(), b"")
        ftp.voidresp()
        expect(ftp.pwd(), "/files")
        yield

    while True:
        yield from download("small", [small])
        yield from download("large", [large[:100_000], large[100_000:]])


run(client)
