"""Stores orders in an SQL database. The odd steps end within a transaction, so a fault after the fifth one meets it."""

import itertools

from trial import NUMBER, expect


def store_orders(db):
    """db is a connection of Python's database API."""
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
