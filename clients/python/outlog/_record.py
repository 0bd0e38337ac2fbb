"""A row that once has written, and what has become of its transaction."""

import asyncio
import gc
import sqlite3
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from ._caller import Caller
from ._driver import dbapi_of, driver_of, file_of, is_always_in_transaction, is_django, is_in_transaction, query, session_of
from ._session import call_if_dropped

_FIND = "SELECT event_id FROM outlog_seen WHERE handler = ? AND event_id = ?"


class OuterTransactions:
    """The transactions that were open before the first handler ran, such as the one that isolates a test."""

    def __init__(self, is_test: bool) -> None:
        drivers = _instances_of(sqlite3.Connection)
        self._drivers = [driver for driver in drivers if is_in_transaction(driver) and not is_always_in_transaction(driver)]

        # SQLAlchemy delays its BEGIN until the first write. Outside a test, such a transaction is left from a read.
        self._transactions: list[Any] = []
        if is_test and (engine := sys.modules.get("sqlalchemy.engine")):
            self._transactions += _instances_of(engine.RootTransaction)
        if is_test and (orm := sys.modules.get("sqlalchemy.orm")):
            self._transactions += filter(_was_begun_explicitly, _instances_of(orm.SessionTransaction))

    def forget_ended(self) -> None:
        self._drivers = [driver for driver in self._drivers if is_in_transaction(driver)]

    def __contains__(self, candidate: object) -> bool:
        return any(candidate is outer for outer in self._drivers + self._transactions)


def _instances_of(kind: type) -> list[Any]:
    """Return a class's live objects. Neither library lists its connections, or says when a transaction began."""
    return [value for value in gc.get_referrers(kind, *kind.__subclasses__()) if issubclass(type(value), kind)]


def _was_begun_explicitly(transaction: Any) -> bool:
    """Report whether a session's transaction is more than the remainder of a read. SQLAlchemy 1.4 does not say."""
    return not hasattr(transaction, "origin") or transaction.origin.name != "AUTOBEGIN"


def is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def new_record(connection: Any, handler: str, event_id: str) -> "Record":
    if isinstance(connection, sqlite3.Connection):
        return Record(connection, handler, event_id)
    if is_django(connection):
        return _DjangoRecord(connection, handler, event_id)
    return _SQLAlchemyRecord(session_of(connection) or connection, handler, event_id)


class Record:
    """A new row of outlog_seen on a sqlite3.Connection. Subclasses adapt it to the other libraries."""

    def __init__(self, connection: Any, handler: str, event_id: str) -> None:
        self._connection = connection
        self._key = (handler, event_id)
        self._dbapi = dbapi_of(connection)
        self._driver = driver_of(connection)
        self._file = file_of(connection)

        self.transaction: Any = self._driver  # the same object for records that may share a transaction
        self.caller = Caller()
        self.was_shared = False  # with another attempt, at any time
        self.needs_greenlet = hasattr(type(self._dbapi), "run_async")  # SQLAlchemy's adapter for an async driver
        self.is_from_event_loop = is_in_event_loop()

    def is_open(self) -> bool:
        """Report whether the record's transaction may still be open."""
        return is_in_transaction(self._driver)

    def is_outer(self, outer: OuterTransactions) -> bool:
        """Report whether the open transaction belongs to the handler's caller."""
        return self._driver in outer

    def may_be_dropped(self) -> bool:
        """Report whether closing the connection may have ended the transaction."""
        try:
            _ = self._driver.in_transaction
        except sqlite3.ProgrammingError:
            return True
        return False

    def is_committed(self) -> bool | None:
        """Look for the record without disturbing its transaction. Return None if that is not possible."""
        # Closing the file in a second copy of SQLite, such as SQLCipher, would release the first one's locks.
        if not isinstance(self._driver, sqlite3.Connection):
            return None
        with suppress(sqlite3.Error):
            if not self._file:
                return None if is_in_transaction(self._driver) else self._exists(self._driver)
            with closing(sqlite3.connect(Path(self._file).as_uri() + "?mode=rw", uri=True, timeout=1)) as reader:
                return self._exists(reader)
        return None

    def is_visible(self) -> bool:
        """Look for the record in the open transaction."""
        return self._exists(self._dbapi)

    def undo(self) -> bool:
        """Roll the open transaction back if it shows the record, and return whether the record has vanished."""
        if not self.is_visible():
            if is_always_in_transaction(self._driver):
                self._roll_back()  # the snapshot of this read would make the next write fail
            return False

        self._roll_back()
        has_vanished = not self._exists(dbapi_of(self._connection))
        self._roll_back()
        return has_vanished

    def _roll_back(self) -> None:
        if getattr(self._driver, "autocommit", None) is not True:
            self._driver.rollback()
        elif self._driver.in_transaction:  # in this mode, the method does nothing
            self._driver.execute("ROLLBACK")

    def _exists(self, dbapi: Any) -> bool:
        try:
            return bool(query(dbapi, _FIND, self._key))
        except Exception as error:  # each library has its own exception type
            if "no such table: outlog_seen" not in str(error):
                raise
        return False


class _DjangoRecord(Record):
    def __init__(self, connection: Any, handler: str, event_id: str) -> None:
        # django.db.connection is a proxy, which leads to another connection in each thread.
        super().__init__(getattr(connection.cursor, "__self__", connection), handler, event_id)

    def is_outer(self, outer: OuterTransactions) -> bool:
        return self._connection.in_atomic_block or super().is_outer(outer)

    def _roll_back(self) -> None:
        self._connection.rollback()


class _SQLAlchemyRecord(Record):
    def __init__(self, connection: Any, handler: str, event_id: str) -> None:
        super().__init__(connection, handler, event_id)
        self._session = session_of(connection)
        self._begun = connection.get_transaction()
        self._is_dropped = False
        self.transaction = connection.connection().get_transaction() if self._session else self._begun
        call_if_dropped(connection, self._note_drop)

    def is_open(self) -> bool:
        return self.transaction.is_active and super().is_open()

    def is_outer(self, outer: OuterTransactions) -> bool:
        outlasts_session = self._connection.get_transaction() is not self._begun
        has_joined = self._session is not None and self._session.bind is self.transaction.connection
        return outlasts_session or self._begun in outer or (has_joined and self.transaction in outer) or super().is_outer(outer)

    def may_be_dropped(self) -> bool:
        return self._is_dropped if self._session else bool(self._connection.closed)

    def _note_drop(self) -> None:
        self._is_dropped = True

    def _roll_back(self) -> None:
        if self._session:
            self._session.rollback()
        elif self.transaction.is_active:
            self.transaction.rollback()
        else:  # the Connection knows nothing of a read on its DB-API connection
            self._dbapi.rollback()
