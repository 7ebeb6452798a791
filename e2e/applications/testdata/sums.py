"""Logs in to MariaDB or PostgreSQL with a password, and sums the rows of a temporary table."""

import contextlib
import importlib
import itertools

from trial import ARGUMENTS, HOST, USER, expect, run

driver, database = importlib.import_module(ARGUMENTS[0]), ARGUMENTS[1]


def client():
    with contextlib.closing(driver.connect(host=HOST, user=USER, password="secret", database=database)) as db:
        cursor = db.cursor()
        cursor.execute("CREATE TEMPORARY TABLE amounts (amount int)")
        for n in itertools.count(1):
            cursor.execute("INSERT INTO amounts VALUES (%s)", (n,))
            cursor.execute("SELECT sum(amount) FROM amounts")
            expect(cursor.fetchone()[0], n * (n + 1) // 2)
            yield


run(client, [driver.OperationalError])
