"""Binds to an LDAP directory, changes the user's own entry, and searches for it."""

import itertools

import ldap3

from trial import HOST, USER, expect, run


def client():
    entry = f"cn={USER},o=example"
    with ldap3.Connection(ldap3.Server(HOST, get_info=ldap3.NONE), entry, "secret", auto_bind=True) as directory:
        for n in itertools.count(1):
            expect(directory.modify(entry, {"description": (ldap3.MODIFY_ADD, [f"note {n}"])}), True)
            directory.search("o=example", f"(cn={USER})", attributes=["*"])
            expect(directory.response[0]["attributes"]["description"], [f"note {i + 1}" for i in range(n)])
            yield


run(client, [ldap3.core.exceptions.LDAPCommunicationError])
