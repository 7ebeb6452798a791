"""Stores orders in PostgreSQL. The odd steps end within a transaction, so a fault after the fifth one meets it."""

import itertools

import psycopg2

from trial import HOST, NUMBER, PORT, expect, run


def store_orders(db):
    cursor, orders = db.cursor(), []
    for i in itertools.count(1):
        cursor.execute("INSERT INTO orders (client, item) VALUES (%s, %s) RETURNING id, item", (NUMBER, f"item {i}"))
        orders.append(cursor.fetchone())
        expect(orders[-1][1], f"item {i}")
        yield
        db.commit()
        cursor.execute("SELECT id, item FROM orders WHERE client = %s ORDER BY id", (NUMBER,))
        expect(list(cursor.fetchall()), orders)
        db.commit()
        yield


def client():
    db = psycopg2.connect(host=HOST, port=PORT, user="app", password="secret", dbname="postgres")
    try:
        yield from store_orders(db)
    except psycopg2.Error as e:
        if db.closed:
            raise ConnectionError(e) from e
        raise


run(client)
