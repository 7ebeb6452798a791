"""Caches pages in memcached, and counts. With the argument "cas", it changes each page by compare-and-swap."""

import itertools

from pymemcache import Client, MemcacheUnexpectedCloseError

from trial import ARGUMENTS, HOST, PORT, USER, expect, run


def client():
    cache = Client((HOST, PORT), key_prefix=f"{USER}:")
    cache.set("visits", 0)
    for n in itertools.count(1):
        expect(cache.incr("visits", 1), n)
        cache.set("page", USER * n, expire=3600)
        expect(cache.get("page"), USER.encode() * n)
        if "cas" in ARGUMENTS:
            expect(cache.cas("page", "new", cache.gets("page")[1]), True)
        yield


run(client, [MemcacheUnexpectedCloseError])
