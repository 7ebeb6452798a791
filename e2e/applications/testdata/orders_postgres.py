"""Stores orders in PostgreSQL."""

import psycopg2

from orders import store_orders
from trial import HOST, PORT, run


def client():
    db = psycopg2.connect(host=HOST, port=PORT, user="app", password="secret", dbname="postgres")
    try:
        yield from store_orders(db)
    except psycopg2.Error as e:
        if db.closed:
            raise ConnectionError(e) from e
        raise


run(client)
