"""Sends mails. The fault meets the third one between two halves of its text."""

import glob
import itertools
import smtplib
import sys

from trial import HOST, LAB, NUMBER, USER, expect, run


def read(path):
    try:
        return open(path, errors="replace").read()
    except FileNotFoundError:  # a server that has left the connection removes its incomplete mail
        return ""


def copies_at_sendmail(lines):
    """Returns how often a mail is in the queue of the server that has it most often."""
    text = "".join(line + "\n" for line in lines)
    queues = glob.glob(f"{LAB}/*-server/*.mail/queue")
    return max([read(path) for path in glob.glob(f"{queue}/df*")].count(text) for queue in queues)


def copies_at_postfix(lines):
    """Is like copies_at_sendmail. In Postfix's files, the letter N and a length precede each line."""
    text = "".join(f"N{chr(len(line))}{line}" for line in lines)
    queues = glob.glob(f"{LAB}/*-server/spool/hold")
    return max(sum(text in read(path) for path in glob.glob(f"{queue}/*")) for queue in queues)


def client():
    copies = copies_at_postfix if glob.glob(f"{LAB}/*-server/spool") else copies_at_sendmail
    smtp = smtplib.SMTP(HOST, local_hostname="client.example.org")
    expect(smtp.ehlo()[0], 250)
    if "starttls" in sys.argv:
        expect(smtp.starttls()[0], 220)
        expect(smtp.ehlo()[0], 250)
        expect(smtp.mail(f"{USER}@example.org")[0], 250)
        expect(smtp.rcpt("stranger@example.com")[0], 454)
        expect(smtp.rset()[0], 250)
    for n in itertools.count(1):
        expect(smtp.mail(f"{USER}@example.org")[0], 250)
        expect(smtp.rcpt("ben@example.net")[0], 250)
        expect(smtp.docmd("DATA")[0], 354)
        smtp.send(f"Subject: test\r\n\r\nmail {n}\r\n")
        yield
        smtp.send(f"of client {NUMBER}\r\n.\r\n")
        expect(smtp.getreply()[0], 250)
        expect(copies([f"mail {n}", f"of client {NUMBER}"]), 1)
        yield


run(client, [smtplib.SMTPServerDisconnected])
