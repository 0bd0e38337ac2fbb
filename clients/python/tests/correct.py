"""Correct ways to write a handler with sqlite3. Each function sets an application up, and returns its handler."""

import asyncio
import queue
import sqlite3
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import sqlalchemy
import wrapt
from conftest import LIMIT
from sqlalchemy import orm

from outlog import Event, RetryAfter, emit, once
from outlog.worker import Handler

Setup = TypeVar("Setup", bound=Callable[..., Handler])


@dataclass
class Style:
    setup: Callable[[Path], Handler]
    workers: int = 1
    shares_loop: bool = False  # as with work_async
    journal: str = "wal"
    doubts: int = 0


STYLES: dict[str, Style] = {}


def style(**options: Any) -> Callable[[Setup], Setup]:
    def register(setup: Setup) -> Setup:
        STYLES[setup.__name__] = Style(setup, **options)
        return setup

    return register


class Base(orm.DeclarativeBase):
    pass


class Done(Base):
    __tablename__ = "done"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


def call_carrier(event: Event) -> None:
    if event.attempt == 1 and event.payload % 3 == 0:
        raise ConnectionError("the carrier is down")


def book(connection: Any, event: Event, name: str = "job") -> None:
    if not once(connection, event, name):
        return

    insert = f"INSERT INTO done VALUES ({event.payload})"
    if hasattr(connection, "cursor"):
        connection.cursor().execute(insert)
    elif hasattr(connection, "add"):
        connection.add(Done(id=event.payload))
    else:
        connection.execute(sqlalchemy.text(insert))
    emit(connection, "order", event.payload, "Booked", {})


def job(connection: Any, event: Event, name: str = "job") -> None:
    book(connection, event, name)
    time.sleep(0.001)  # lets the other workers queue up
    call_carrier(event)


def connect(path: Path, **options: Any) -> sqlite3.Connection:
    options.setdefault("check_same_thread", False)
    db: sqlite3.Connection = sqlite3.connect(path, timeout=LIMIT, **options)
    return db


def on_connection(db: sqlite3.Connection, name: str = "job") -> Handler:
    def handler(event: Event) -> None:
        with db:
            job(db, event, name)

    return handler


@style()
def guide(path: Path, **options: Any) -> Handler:
    return on_connection(connect(path, **options))


@style()
def row_factory(path: Path) -> Handler:
    db = connect(path, detect_types=sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES)
    db.row_factory = lambda cursor, row: dict(sqlite3.Row(cursor, row))
    return on_connection(db, name="")


@style()
def cursor_returns_dictionaries(path: Path) -> Handler:
    class Cursor(sqlite3.Cursor):
        def fetchall(self) -> list[Any]:
            return [dict(sqlite3.Row(self, row)) for row in super().fetchall()]

    class Connection(sqlite3.Connection):
        def cursor(self, factory: Any = Cursor) -> Any:
            return super().cursor(factory)

    return guide(path, factory=Connection)


@style(workers=4)
def closed_connection_per_event(path: Path) -> Handler:
    def handler(event: Event) -> None:
        with closing(connect(path, check_same_thread=True)) as db, db:
            job(db, event)

    return handler


@style(workers=4)
def thread_local(path: Path) -> Handler:
    local = threading.local()

    def handler(event: Event) -> None:
        if not hasattr(local, "handler"):
            local.handler = guide(path, check_same_thread=True)
        local.handler(event)

    return handler


@style(workers=4)
def shared_under_lock(path: Path, **options: Any) -> Handler:
    db, lock = connect(path, **options), threading.Lock()

    def handler(event: Event) -> None:
        with lock, db:
            job(db, event)

    return handler


@style(workers=4)
def own_pool(path: Path) -> Handler:
    pool: queue.LifoQueue[sqlite3.Connection] = queue.LifoQueue()
    for _ in range(2):
        pool.put(connect(path))

    def handler(event: Event) -> None:
        db = pool.get()
        try:
            on_connection(db)(event)
        finally:
            pool.put(db)

    return handler


@style(workers=4)
def single_writer_thread(path: Path) -> Handler:
    pool, handler = ThreadPoolExecutor(1), thread_local(path)
    return lambda event: pool.submit(handler, event).result()


@style(workers=4, shares_loop=True)
def to_thread(path: Path) -> Handler:
    handler = thread_local(path)
    return lambda event: asyncio.to_thread(handler, event)


@style()
def savepoint_as_transaction(path: Path) -> Handler:
    db = connect(path, isolation_level=None)

    def handler(event: Event) -> None:
        db.execute("SAVEPOINT job")
        try:
            job(db, event)
        except ConnectionError:
            db.execute("ROLLBACK TO job")
            raise
        finally:
            db.execute("RELEASE job")

    return handler


@style(doubts=1)
def commit_then_call(path: Path) -> Handler:
    db = connect(path)

    def handler(event: Event) -> None:
        with db:
            book(db, event)
        call_carrier(event)

    return handler


@style()
def two_named_steps(path: Path) -> Handler:
    db = connect(path)

    def handler(event: Event) -> None:
        with db:
            once(db, event, "reserve")
        with db:
            job(db, event)

    return handler


@style()
def start_then_poll(path: Path) -> Handler:
    db = connect(path)

    def handler(event: Event) -> None:
        with db:
            book(db, event)
        if event.attempt == 1:
            raise RetryAfter(0)

    return handler


@style()
def peek_and_roll_back(path: Path) -> Handler:
    def handler(event: Event) -> None:
        with closing(connect(path)) as db:
            once(db, event, "job")
            db.rollback()
            on_connection(db)(event)

    return handler


@style()
def optional_step_rolls_back(path: Path) -> Handler:
    def handler(event: Event) -> None:
        with closing(connect(path)) as db:
            on_connection(db)(event)
            once(db, event, "optional")
            db.rollback()

    return handler


@style()
def own_event_loop(path: Path) -> Handler:
    async def handler(event: Event) -> None:
        await asyncio.sleep(0)
        closed_connection_per_event(path)(event)

    return lambda event: asyncio.run(handler(event))


@style()
def returns_rows_and_a_cursor(path: Path) -> Handler:
    db = connect(path)
    return lambda event: (on_connection(db)(event), db.execute("SELECT * FROM done").fetchall(), db.execute("SELECT 1"), {"a": 1})


@style()
def returns_gathered_errors(path: Path) -> Handler:
    async def handler(event: Event) -> object:
        guide(path)(event)
        return await asyncio.gather(asyncio.to_thread(int, "no number"), return_exceptions=True)

    return handler


STYLES |= {
    "unnamed": Style(lambda path: on_connection(connect(path), name="")),
    "proxy_as_in_opentelemetry": Style(lambda path: on_connection(wrapt.ObjectProxy(connect(path)))),
    "no_autocommit": Style(lambda path: guide(path, autocommit=False)),
    "no_autocommit_without_wal": Style(lambda path: guide(path, autocommit=False), journal="delete"),
    "no_autocommit_under_lock": Style(lambda path: shared_under_lock(path, autocommit=False), workers=4),
    "closed_connection_without_wal": Style(closed_connection_per_event, workers=4, journal="delete"),
    "unclosed_connection_per_event": Style(lambda path: lambda event: guide(path, check_same_thread=True)(event), workers=4),
}
