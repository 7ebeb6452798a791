"""Downloads a small and a large file in turn, by relative names. The fault meets the large one in its course.

With the argument "upload", the first client brings these files itself. "active" chooses active mode.
"""

import ftplib
import io
import sys

from trial import HOST, LAB, NUMBER, expect, expect_read, run


def upload(ftp, small, large):
    ftp.storbinary("STOR small", io.BytesIO(small))
    with ftp.transfercmd("STOR large") as data:
        data.sendall(large[:30_000])
        ftp.putcmd("ABOR")
        expect(ftp.getmultiline()[0], "4")
        ftp.voidresp()
    ftp.storbinary("APPE large", io.BytesIO(large[ftp.size("large") :]))
    for server in "s1", "s2":
        expect(open(f"{LAB}/{server}-server/home/files/large", "rb").read() == large, True)


def client():
    small, large = (open(f"{LAB}/files/{name}", "rb").read() for name in ("small", "large"))
    ftp = ftplib.FTP(HOST)
    ftp.login(*(("alice", "sesame") if "upload" in sys.argv else ()))
    ftp.set_pasv("active" not in sys.argv)
    ftp.cwd("files")
    ftp.voidcmd("TYPE I")
    directory = ftp.pwd()
    if "upload" in sys.argv and NUMBER == 1:
        upload(ftp, small, large)

    def download(name, parts):
        with ftp.transfercmd("RETR " + name) as data, data.makefile("rb") as stream:
            for part in parts[:-1]:
                expect_read(stream, part)
                yield
            expect_read(stream, parts[-1])
            expect(stream.read(), b"")
        ftp.voidresp()
        expect(ftp.pwd(), directory)
        yield

    while True:
        yield from download("small", [small])
        yield from download("large", [large[:100_000], large[100_000:]])


run(client)
