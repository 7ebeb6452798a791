"""Waits in IDLE for a new mail, fetches it, and marks it as seen."""

import imaplib
import itertools
import os
import shutil

from trial import HOST, LAB, expect, run


def deliver(n, mail):
    """Does what a mail server on each machine would do. A freeze waits for the end of IDLE, so no copy runs meanwhile."""
    name = f"{1700000000 + n}.mail"
    for server in "s1", "s2":
        maildir = f"{LAB}/{server}-server/maildir"
        with open(f"{maildir}/tmp/{name}", "wb") as file:
            file.write(mail)
        shutil.chown(f"{maildir}/tmp/{name}", "nobody")
        os.rename(f"{maildir}/tmp/{name}", f"{maildir}/new/{name}")


def client():
    imap = imaplib.IMAP4(HOST)
    imap.login("anna", "secret")
    mails = int(imap.select()[1][0])

    def read_until(start):
        """Skips untagged responses. imaplib has no IDLE before Python 3.14."""
        while not (line := imap.readline()).startswith(start):
            if not line:
                raise EOFError("the connection has ended")
            expect(line[:2], b"* ")

    for n in itertools.count(mails + 1):
        mail = b"Subject: %d\r\n\r\nHello\r\n" % n
        imap.send(b"i IDLE\r\n")
        read_until(b"+ ")
        deliver(n, mail)
        read_until(b"* %d EXISTS" % n)
        imap.send(b"DONE\r\n")
        read_until(b"i OK")
        expect(imap.fetch(str(n), "(BODY.PEEK[])")[1][0][1], mail)
        expect(imap.store(str(n), "+FLAGS", r"\Seen")[0], "OK")
        yield


run(client, [imaplib.IMAP4.abort])
