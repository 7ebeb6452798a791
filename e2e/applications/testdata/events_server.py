"""A WSGI application that sends each new line of the lab's file "feed" as a server-sent event."""

import time


def events(feed):
    while True:
        if line := feed.readline():
            yield b"data: " + line + b"\n"
        else:
            time.sleep(0.01)


def application(environ, start_response):
    if environ["REQUEST_METHOD"] != "GET":  # a health check
        start_response("204 No Content", [])
        return []
    feed = open("../feed", "rb")
    feed.seek(int(environ["HTTP_LAST_EVENT_ID"]))  # the id of an event is the position of its end
    start_response("200 OK", [("Content-Type", "text/event-stream")])
    return events(feed)
