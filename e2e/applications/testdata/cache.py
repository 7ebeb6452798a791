"""Uses Redis as an application does, with commands whose responses depend only on the data."""

import itertools

import redis

from trial import HOST, NUMBER, PORT, USER, expect, run


class OnlyConnection(redis.Connection):
    """Reports its loss. The pool would otherwise connect again without an error."""

    was_open = False

    def on_connect(self):
        if self.was_open:
            raise ConnectionError("the connection has ended")
        self.was_open = True
        super().on_connect()


def client():
    pool = redis.ConnectionPool(OnlyConnection, host=HOST, port=PORT, db=NUMBER, client_name="shop", decode_responses=True)
    db = redis.Redis(connection_pool=pool)
    for i in itertools.count(1):
        expect(db.incr("visits"), i)
        db.set(f"page:{i}", "x" * i, ex=3600)
        expect(db.mget("page:1", f"page:{i}"), ["x", "x" * i])
        db.hset("user", mapping={"name": USER, "seen": i})
        expect(db.hgetall("user"), {"name": USER, "seen": str(i)})
        db.zadd("scores", {f"player{i}": i})
        expect(db.zrange("scores", 0, -1), [f"player{n}" for n in range(1, i + 1)])
        expect(db.pipeline().rpush("log", i).lindex("log", -1).execute(), [i, str(i)])
        yield


run(client, [redis.ConnectionError])
