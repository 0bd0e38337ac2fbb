"""Applies headquarters' prices and commands to a site's database, once and in order.

READ_TOKEN=... python3 follow.py https://hq.example shop-042
"""

import argparse
import http.client
import json
import logging
import os
import sqlite3
import time
import urllib.error
import urllib.parse
import urllib.request
from typing import Any

Event = dict[str, Any]

PAGE_SIZE = 500

PRICE_COLUMNS = "sku TEXT PRIMARY KEY, cents INTEGER"

SCHEMA = f"""
CREATE TABLE IF NOT EXISTS prices ({PRICE_COLUMNS});
CREATE TABLE IF NOT EXISTS commands (
    event_id TEXT PRIMARY KEY, type TEXT NOT NULL, payload TEXT NOT NULL, done_at TEXT
);
CREATE TABLE IF NOT EXISTS follow_cursor AS SELECT 0 AS position, '' AS event_id, '' AS created_at;
"""


def fetch_page(url: str, after: int, limit: int) -> list[Event]:
    """Returns the events after a position."""
    query = urllib.parse.urlencode({"after": after, "limit": limit})
    headers = {"Authorization": "Bearer " + os.environ["READ_TOKEN"]}
    request = urllib.request.Request(f"{url}/events?{query}", headers=headers)
    with urllib.request.urlopen(request, timeout=60) as response:
        return [json.loads(line) for line in response]


def fetch_following(url: str, position: int, event_id: str, created_at: str) -> list[Event] | None:
    """Returns the events after the given one, or None if the log was replaced.

    A recovered log can import a command again with the same id and position, after other prices.
    The parameter after_id would miss that, so this also compares the time of the import.
    """
    try:
        events = fetch_page(url, position - 1, 1 + PAGE_SIZE)
    except urllib.error.HTTPError as error:
        if error.code != http.HTTPStatus.GONE:
            raise
        return None

    if not events or (events[0]["event_id"], events[0]["created_at"]) != (event_id, created_at):
        return None
    return events[1:]


def apply_event(db: sqlite3.Connection, site: str, event: Event, prices: str) -> None:
    """Applies one event. prices is the name of the table that gets the prices."""
    payload = event["payload"]
    if event["type"] == "price.deleted":
        db.execute(f"DELETE FROM {prices} WHERE sku = :sku", payload["key"])
    elif event["aggregate_type"] == "price":
        db.execute(f"REPLACE INTO {prices} (sku, cents) VALUES (:sku, :cents)", payload["after"])
    elif event["aggregate_type"] == "site" and event["aggregate_id"] in (site, "all"):
        # Keep finished commands in this table, so that reading the log again repeats none.
        db.execute(
            "INSERT OR IGNORE INTO commands (event_id, type, payload) VALUES (?, ?, ?)",
            (event["event_id"], event["type"], json.dumps(payload)),
        )


def begin_rebuild(db: sqlite3.Connection) -> None:
    """Creates a second table for the log's history, so that the shop never sees an old price."""
    db.execute("DROP TABLE IF EXISTS prices_rebuild")
    db.execute(f"CREATE TABLE prices_rebuild ({PRICE_COLUMNS})")


def is_rebuilding(db: sqlite3.Connection) -> bool:
    return bool(db.execute("SELECT 1 FROM sqlite_master WHERE name = 'prices_rebuild'").fetchall())


def finish_rebuild(db: sqlite3.Connection) -> None:
    """Replaces the shop's prices. Unlike a rename, a copy keeps the table's indexes and views."""
    db.execute("DELETE FROM prices")
    db.execute("INSERT INTO prices (sku, cents) SELECT sku, cents FROM prices_rebuild")
    db.execute("DROP TABLE prices_rebuild")


def send_receipt(db: sqlite3.Connection) -> None:
    """Reports the cursor to headquarters, through the site's own outlog."""
    db.execute(
        """INSERT INTO outbox (aggregate_type, aggregate_id, type, payload)
        SELECT 'follower', 'headquarters', 'Applied', json_object('through', position)
        FROM follow_cursor"""
    )


def apply_next_page(db: sqlite3.Connection, url: str, site: str) -> int:
    """Applies the next events in one transaction with the cursor, and returns their number."""
    position, event_id, created_at = db.execute("SELECT * FROM follow_cursor").fetchone()
    events = fetch_following(url, position, event_id, created_at) if position > 0 else None
    if events is None:
        if position > 0:
            logging.warning("headquarters' log was replaced; reading it from the beginning")
        position = 0
        events = fetch_page(url, position, PAGE_SIZE)

    # Only an empty page proves the end of the log, because a broken link can shorten a page.
    if not events:
        if position > 0 and is_rebuilding(db):
            with db:
                finish_rebuild(db)
                send_receipt(db)
        return 0

    with db:
        db.execute("BEGIN IMMEDIATE")  # Python begins no transaction for DROP and CREATE.
        if position == 0:
            begin_rebuild(db)
        prices = "prices_rebuild" if is_rebuilding(db) else "prices"
        for event in events:
            apply_event(db, site, event, prices)

        db.execute(
            """UPDATE follow_cursor
            SET position = :position, event_id = :event_id, created_at = :created_at""",
            events[-1],
        )
        if not is_rebuilding(db):
            send_receipt(db)
    return len(events)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", help="address of the outlog that has the downward events")
    parser.add_argument("site", help="name of this site")
    parser.add_argument("--db", default="app.db", help="the site's database, with its outbox table")
    parser.add_argument("--interval", type=float, default=60, help="seconds between polls")
    args = parser.parse_args()

    db = sqlite3.connect(args.db, timeout=30)
    db.executescript(SCHEMA)
    while True:
        try:
            count = apply_next_page(db, args.url, args.site)
            if count == PAGE_SIZE or (count > 0 and is_rebuilding(db)):
                continue
        except (OSError, ValueError, http.client.HTTPException, sqlite3.OperationalError) as error:
            logging.warning("will try again: %s", error)
        time.sleep(args.interval)


if __name__ == "__main__":
    main()
