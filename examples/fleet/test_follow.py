"""Tests follow.py against a log in memory: python3 -m unittest test_follow"""

import os
import random
import sqlite3
import unittest
from unittest import mock

import follow

PRODUCTS = 7


def price_log(name: str, last_price: int) -> list[follow.Event]:
    """Returns a log in which the price of each product rises from 1 to last_price."""
    return [
        {
            "position": i + 1,
            "event_id": f"{name}-{i}",
            "created_at": name,
            "aggregate_type": "price",
            "type": "price.updated",
            "payload": {"after": {"sku": str(i % PRODUCTS), "cents": i // PRODUCTS + 1}},
        }
        for i in range(PRODUCTS * last_price)
    ]


class RebuildTest(unittest.TestCase):
    def test_shop_never_sees_old_or_missing_prices(self) -> None:
        chance = random.Random(os.environ.get("SEED", "1"))
        db = sqlite3.connect(":memory:")
        self.addCleanup(db.close)
        db.executescript(follow.SCHEMA)
        db.execute("CREATE TABLE outbox (aggregate_type, aggregate_id, type, payload)")
        log: list[follow.Event] = []

        def fetch_short_page(url: str, after: int, limit: int) -> list[follow.Event]:
            return log[after : after + chance.randint(2, 9)]

        def prices() -> list[int]:
            return [cents for (cents,) in db.execute("SELECT cents FROM prices")]

        with mock.patch.object(follow, "fetch_page", fetch_short_page), self.assertLogs():
            for price in range(2, 20):
                log = price_log(f"restore {price}", price)
                before = prices()
                while follow.apply_next_page(db, "", "shop") > 0:
                    self.assertEqual(prices(), before)
                    if chance.random() < 0.05:
                        break  # The log is replaced again during the rebuild.
                else:
                    self.assertEqual(prices(), [price] * PRODUCTS)
