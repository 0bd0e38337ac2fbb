import sqlite3

import outlog
from outlog.testing import Outbox


def test_order_is_shipped_after_a_failure(outbox: Outbox) -> None:
    db = sqlite3.connect(outbox.database)
    with outlog.transaction(db):  # in your test: call your application
        outlog.emit(db, "order", 42, "OrderPlaced", {"qty": 2})
    calls = []

    def ship(event: outlog.Event) -> None:
        calls.append(event.aggregate_id)
        if len(calls) == 1:
            raise ConnectionError("the carrier is down")

    [event] = outbox.deliver(ship)
    assert (event.type, event.payload, calls) == ("OrderPlaced", {"qty": 2}, ["42", "42"])
