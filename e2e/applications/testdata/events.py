"""Publishes events to the servers' feed, and expects each one once on its stream."""

import http.client
import itertools

from trial import HOST, LAB, NUMBER, PORT, expect, expect_read, run


def client():
    feed = open(f"{LAB}/feed", "ab", buffering=0)
    web = http.client.HTTPConnection(HOST, PORT)
    web.request("GET", "/events", headers={"Last-Event-ID": feed.tell()})
    stream = None
    for n in itertools.count(1):
        event = b"event %d of client %d\n" % (n, NUMBER)
        feed.write(event)
        if not stream:  # gunicorn sends the head with the first event
            stream = web.getresponse()
            expect(stream.status, 200)
        expect_read(stream, b"data: " + event + b"\n")
        yield


run(client, [http.client.IncompleteRead])
