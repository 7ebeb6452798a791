"""Fetches and deletes one mail after the other by POP3. With the argument "uidl", it first lists the mails' ids."""

import itertools
import poplib

from trial import ARGUMENTS, HOST, PORT, USER, expect, run


def client():
    pop = poplib.POP3(HOST, PORT)
    pop.capa()
    pop.user(USER)
    pop.pass_("secret")
    if "uidl" in ARGUMENTS:
        expect(len(pop.uidl()[1]), 20)
    try:
        for n in itertools.count(1):
            expect(pop.stat()[0], 21 - n)
            expect(pop.retr(n)[1], [f"To: {USER}".encode(), b"", b"Mail %d" % n])
            pop.dele(n)
            yield
    except GeneratorExit:
        pop.quit()


run(client)
