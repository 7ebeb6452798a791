"""Reads the three mails of an inbox in turn."""

import imaplib
import itertools

from trial import HOST, USER, expect, run


def client():
    imap = imaplib.IMAP4(HOST)
    imap.login(USER, "secret")
    expect(imap.select(), ("OK", [b"3"]))
    for n in itertools.cycle([1, 2, 3]):
        expect(imap.fetch(str(n), "(BODY.PEEK[])")[1][0][1], b"Subject: %d\r\n\r\nHello\r\n" % n)
        yield


run(client, [imaplib.IMAP4.abort])
