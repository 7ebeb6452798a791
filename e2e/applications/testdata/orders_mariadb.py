"""Stores orders in MariaDB."""

import pymysql
from pymysql.constants import CR

from orders import store_orders
from trial import HOST, PORT, run


def client():
    db = pymysql.connect(host=HOST, port=PORT, user="app", password="secret", database="shop")
    try:
        yield from store_orders(db)
    except pymysql.OperationalError as e:
        if e.args[0] in (CR.CR_SERVER_GONE_ERROR, CR.CR_SERVER_LOST):
            raise ConnectionError(e) from e
        raise


run(client)
