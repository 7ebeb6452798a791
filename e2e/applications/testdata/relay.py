"""Sends mails through a relay, and is their recipient too. Each of the two relays of a trial delivers every mail."""

import itertools
import queue
import smtplib
import socketserver
import threading

from trial import HOST, USER, expect, run

subjects = queue.Queue()


class Recipient(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"220 ready\r\n")
        for command in self.rfile:
            if command == b"DATA\r\n":
                self.wfile.write(b"354 go on\r\n")
                (subject,) = [line for line in iter(self.rfile.readline, b".\r\n") if line.startswith(b"Subject:")]
                subjects.put(subject.decode())
            self.wfile.write(b"250 ok\r\n")


def client():
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    recipient = socketserver.ThreadingTCPServer(("", 2525), Recipient)
    threading.Thread(target=recipient.serve_forever, daemon=True).start()
    with smtplib.SMTP(HOST, local_hostname="client.example.org") as smtp:
        for n in itertools.count(1):
            subject = f"Subject: mail {n} of {USER}\r\n"
            smtp.sendmail(f"{USER}@example.org", "ben@example.net", subject + "\r\ntext\r\n")
            expect([subjects.get(), subjects.get()], [subject, subject])
            yield


run(client, [smtplib.SMTPServerDisconnected])
