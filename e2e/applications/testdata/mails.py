"""Sends mails. The fault meets the third one between two halves of its text."""

import glob
import itertools
import smtplib

from trial import HOST, LAB, NUMBER, expect, run


def read(path):
    try:
        return open(path).read()
    except FileNotFoundError:  # a server that has left the connection removes its incomplete mail
        return None


def copies(text):
    """Returns how often a mail is in the queue of the server that has it most often."""
    queues = glob.glob(f"{LAB}/*-server/*.mail/queue")
    return max([read(path) for path in glob.glob(f"{queue}/df*")].count(text) for queue in queues)


def client():
    smtp = smtplib.SMTP(HOST, local_hostname="client.example.org")
    expect(smtp.ehlo()[0], 250)
    for n in itertools.count(1):
        expect(smtp.mail("anna@example.org")[0], 250)
        expect(smtp.rcpt("ben@example.net")[0], 250)
        expect(smtp.docmd("DATA")[0], 354)
        smtp.send(f"Subject: test\r\n\r\nmail {n}\r\n")
        yield
        smtp.send(f"of client {NUMBER}\r\n.\r\n")
        expect(smtp.getreply()[0], 250)
        expect(copies(f"mail {n}\nof client {NUMBER}\n"), 1)
        yield


run(client, [smtplib.SMTPServerDisconnected])
