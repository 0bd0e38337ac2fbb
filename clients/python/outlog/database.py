"""Writes inside the caller's SQLite transaction."""

import json
import re
import sqlite3
from typing import Any
from uuid import UUID

from .event import Event

# outlog sets a row aside if it exceeds these limits, so emit refuses it while the caller can
# still roll back.
_MAX_NAME_BYTES = 128
_MAX_ID_BYTES = 512
_MAX_PAYLOAD_BYTES = 767 << 10  # an event has 768 KiB, including the headers that outlog adds
_CONTROL_CHARACTER = re.compile("[\x00-\x1f\x7f-\x9f]")


def emit(connection: Any, aggregate_type: str, aggregate_id: str | int | UUID | bytes, type: str, payload: Any) -> None:
    """Insert an event into the table outbox, in the connection's current transaction.

    connection is a sqlite3.Connection, Django's connection, or an SQLAlchemy Session or
    Connection. payload is any value that json.dumps accepts.

    Raises ValueError or TypeError if outlog could not deliver the event, and RuntimeError if
    the row would be committed on its own, outside a transaction.
    """
    text = json.dumps(payload, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    if (size := len(text.encode())) > _MAX_PAYLOAD_BYTES:
        raise ValueError(f"the payload has {size} bytes, but the limit is {_MAX_PAYLOAD_BYTES}; store the data in a table and send its key")
    row = (
        _name("aggregate_type", aggregate_type, _MAX_NAME_BYTES),
        _name("aggregate_id", _id_text(aggregate_id), _MAX_ID_BYTES),
        _name("type", type, _MAX_NAME_BYTES),
        text,
    )
    _execute(connection, "INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES (?, ?, ?, ?)", row)


def once(connection: Any, event: Event, handler: str = "") -> bool:
    """Record the event in the connection's current transaction, and return False if it was recorded before.

    Apply the event in the same transaction if the result is True. Handlers that share a database
    and get the same events must each pass their own name as handler. The first call creates the
    table outlog_seen.
    """
    insert = "INSERT OR IGNORE INTO outlog_seen (handler, event_id) VALUES (?, ?)"
    # The INSERT comes first, because SQLite does not wait for the write lock in a transaction
    # that has already read something.
    try:
        return _execute(connection, insert, (handler, event.event_id)) == 1
    except Exception as error:  # each library has its own exception type
        if "no such table: outlog_seen" not in str(error):
            raise
    _execute(
        connection,
        """CREATE TABLE IF NOT EXISTS outlog_seen (handler TEXT NOT NULL, event_id TEXT NOT NULL,
           seen_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP, PRIMARY KEY (handler, event_id)) WITHOUT ROWID""",
        (),
    )
    return _execute(connection, insert, (handler, event.event_id)) == 1


def _id_text(value: object) -> str:
    """Return an id as text. Bytes are written in hexadecimal, as outlog writes a BLOB."""
    if value is None:
        raise ValueError("aggregate_id is None; save or flush the object first, so that it has an id")
    if isinstance(value, bytes):
        return value.hex()
    # The text of any other object, such as a model, may change and so split the aggregate.
    if isinstance(value, bool) or not isinstance(value, str | int | UUID):
        raise TypeError(f"aggregate_id is of type {value.__class__.__name__}; pass a str, an int, a UUID or bytes")
    return str(value)


def _name(field: str, value: str, limit: int) -> str:
    if not 0 < len(value.encode()) <= limit or _CONTROL_CHARACTER.search(value):
        raise ValueError(f"invalid {field} {value[:40]!r}; it must have 1 to {limit} bytes and no control characters")
    return value


def _execute(connection: Any, statement: str, values: tuple[str, ...]) -> int:
    """Run a statement in the connection's transaction, and return the number of changed rows."""
    if isinstance(connection, sqlite3.Connection):
        _require_transaction(not _autocommits(connection), "execute BEGIN first")
        return connection.execute(statement, values).rowcount
    if hasattr(connection, "in_atomic_block"):  # Django
        _require_transaction(connection.in_atomic_block or not connection.get_autocommit(), "use transaction.atomic()")
        with connection.cursor() as cursor:
            cursor.execute(statement.replace("?", "%s"), values)
            return int(cursor.rowcount)
    if hasattr(connection, "get_bind") and not hasattr(connection, "run_sync"):  # an SQLAlchemy Session
        connection = connection.connection()
    if hasattr(connection, "exec_driver_sql") and not hasattr(connection, "run_sync"):
        driver = connection.connection.dbapi_connection
        _require_transaction(not (isinstance(driver, sqlite3.Connection) and _autocommits(driver)), "turn AUTOCOMMIT off")
        return int(connection.exec_driver_sql(statement, values).rowcount)
    raise TypeError(
        f"unsupported connection {connection.__class__.__name__}; pass a sqlite3.Connection, django.db.connection, "
        "or a synchronous SQLAlchemy Session or Connection"
    )


def _autocommits(connection: sqlite3.Connection) -> bool:
    """Report whether the next INSERT would be committed at once."""
    begins_by_itself = connection.isolation_level is not None and getattr(connection, "autocommit", None) is not True
    return not connection.in_transaction and not begins_by_itself


def _require_transaction(holds: bool, advice: str) -> None:
    if not holds:
        raise RuntimeError(f"there is no transaction, so the row would be committed without your data; {advice}")
