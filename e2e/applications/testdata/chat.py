"""Joins an IRC channel, sets its topic, and sends messages to the user's own nickname."""

import itertools

import irc.client

from trial import HOST, PORT, USER, expect, run


def client():
    reactor, events = irc.client.IRC(), []
    reactor.add_global_handler("all_events", lambda _, event: events.append(event))

    def receive(kind):
        while True:
            while not events:
                reactor.process_once(1)
            event = events.pop(0)
            if event.type == "disconnect":
                raise ConnectionError(event.arguments)
            if event.type == kind:
                return event.arguments

    chat = reactor.server().connect(HOST, PORT, USER)
    receive("endofmotd")
    chat.join(f"#{USER}")
    receive("endofnames")
    try:
        for n in itertools.count(1):
            chat.topic(f"#{USER}", f"topic {n}")
            expect(receive("topic"), [f"topic {n}"])
            chat.privmsg(USER, f"note {n}")
            expect(receive("privmsg"), [f"note {n}"])
            yield
    except GeneratorExit:
        chat.quit()
        receive("error")


run(client)
