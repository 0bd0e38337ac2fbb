"""Place an order: the order and its event in one transaction.

    python3 shop.py 3     # three orders

docs/guide/03-python.md shows how to install the package outlog.
"""

import sqlite3
import sys
from pathlib import Path

import outlog


def connect(path="app.db"):
    db = sqlite3.connect(path, timeout=5)  # seconds to wait for another writer
    db.execute("PRAGMA journal_mode = wal")
    db.executescript(Path(__file__).with_name("migration.sql").read_text())
    return db


def place(db, customer, qty):
    with outlog.transaction(db):  # commits both rows, or neither
        order = db.execute("INSERT INTO orders (customer, qty) VALUES (?, ?)", (customer, qty)).lastrowid
        outlog.emit(db, "order", order, "OrderPlaced", {"customer": customer, "qty": qty})
    return order


if __name__ == "__main__":
    shop = connect()
    for n in range(int(sys.argv[1]) if len(sys.argv) > 1 else 1):
        print("order", place(shop, "ada", n + 1))
