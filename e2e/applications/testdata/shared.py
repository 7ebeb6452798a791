"""Eight clients that share data, each with its own connection. In a step, all of them make 25 requests at full speed.

The script's argument names a work. A work is a generator function that yields a result after each request.
"""

import imaplib
import itertools
import re
import smtplib
import socket
from concurrent.futures import ThreadPoolExecutor

from trial import ARGUMENTS, HOST, PORT, expect, run

CLIENTS, REQUESTS = 8, 25


def steps(work):
    """Yields the results of all clients in each step."""
    clients = [work(n) for n in range(CLIENTS)]
    pool = ThreadPoolExecutor(CLIENTS)
    while True:
        yield sum(pool.map(lambda client: [next(client) for _ in range(REQUESTS)], clients), [])


def counting(work, first):
    """Checks that the clients together get each number once."""
    numbers = itertools.count(first)
    for results in steps(work):
        expect(sorted(results), [next(numbers) for _ in results])
        yield


def imap_login():
    imap = imaplib.IMAP4(HOST)
    imap.login("anna", "secret")
    return imap


def imap_flags(_):
    imap = imap_login()
    imap.select()
    for change in itertools.cycle(["+FLAGS", "-FLAGS"]):
        yield expect(imap.store("1", change, r"\Flagged")[0], "OK")


def imap_appends(n):
    imap = imap_login()
    imap.status("INBOX", "(MESSAGES)")  # gives the three existing mails their UIDs
    while True:
        _, (text,) = imap.append("INBOX", None, 1700000000, b"Subject: %d\r\n\r\nHello\r\n" % n)
        yield int(re.match(rb"\[APPENDUID \d+ (\d+)", text)[1])


def smtp_mails(n):
    smtp = smtplib.SMTP(HOST, local_hostname="client.example.org")
    while True:
        yield expect(smtp.sendmail(f"client{n}@example.org", "ben@example.net", "Subject: test\r\n\r\nHello\r\n"), {})


def hl7_results(n):
    receiver = socket.create_connection((HOST, PORT))
    for i in itertools.count(1):
        receiver.sendall(b"\x0bMSH|^~\\&|LAB|WARD|HIS|MAIN|20260101120000||ORU^R01|%d.%d|P|2.4\r\x1c\r" % (n, i))
        acknowledgement = b""
        while not acknowledgement.endswith(b"\x1c\r"):
            if not (part := receiver.recv(999)):
                raise EOFError(f"the acknowledgement ends after {acknowledgement}")
            acknowledgement += part
        yield expect(b"\rMSA|AA|%d.%d\r" % (n, i) in acknowledgement, True)


def modbus_registers(n):
    from pymodbus.client import ModbusTcpClient

    device = ModbusTcpClient(HOST, PORT, timeout=3600)
    before = [0] * CLIENTS
    for i in itertools.count(1):
        device.write_register(n, i, slave=1)
        now = device.read_holding_registers(0, CLIENTS, slave=1).registers
        expect(now[n], i)
        expect(now, list(map(max, now, before)))
        before = now
        yield


def mqtt_topic():
    """Checks that a subscriber gets each publisher's readings once, and in order."""
    from readings import connect, publish, subscribe, work_until

    def sensor(n):
        connection = connect(f"sensor{n}-")
        for i in itertools.count(1):
            reading = b"%d %d" % (n, i)
            publish(connection, reading)
            yield reading

    display = connect("display")
    readings = subscribe(display, qos=0)
    for sent in steps(sensor):
        work_until(display, lambda: len(readings) >= len(sent))
        expect(sorted((reading for _, reading in readings), key=lambda reading: reading.split()[0]), sent)
        readings.clear()
        yield


WORKS = {
    "imap-flags": steps(imap_flags),
    "imap-appends": counting(imap_appends, first=4),
    "smtp": steps(smtp_mails),
    "hl7": steps(hl7_results),
    "modbus": steps(modbus_registers),
    "mqtt": mqtt_topic(),
}

run(lambda: WORKS[ARGUMENTS[0]])
