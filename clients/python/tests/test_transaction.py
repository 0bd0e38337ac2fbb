"""outlog.transaction, in each mode of sqlite3."""

import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from conftest import Service

import outlog

MODES: dict[str, dict[str, Any]] = {
    "default": {},
    "no isolation level": {"isolation_level": None},
    "autocommit": {"autocommit": True},
    "always in a transaction": {"autocommit": False},
}


@pytest.fixture
def other(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    """A second connection, which sees only what is committed."""
    with closing(sqlite3.connect(tmp_path / "app.db", timeout=0)) as other:
        other.executescript("PRAGMA journal_mode = wal; CREATE TABLE outbox (aggregate_type, aggregate_id, type, payload)")
        yield other


@pytest.fixture(params=MODES)
def db(request: pytest.FixtureRequest, tmp_path: Path, other: sqlite3.Connection) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(tmp_path / "app.db", **MODES[request.param])) as db:
        yield db


def emit(db: sqlite3.Connection, event_type: str) -> None:
    outlog.emit(db, "order", 1, event_type, {})


def types(db: sqlite3.Connection) -> list[str]:
    return [event_type for (event_type,) in db.execute("SELECT type FROM outbox")]


def test_it_takes_the_write_lock_and_commits(db: sqlite3.Connection, other: sqlite3.Connection) -> None:
    was_in_transaction = db.in_transaction

    with outlog.transaction(db):
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            other.execute("BEGIN IMMEDIATE")
        emit(db, "Placed")

    assert types(other) == ["Placed"]
    assert db.in_transaction == was_in_transaction


def test_an_exception_rolls_back_only_its_own_block(db: sqlite3.Connection, other: sqlite3.Connection) -> None:
    with pytest.raises(KeyError), outlog.transaction(db):
        with outlog.transaction(db):
            emit(db, "UndoneWithItsOuterBlock")
        raise KeyError

    with outlog.transaction(db):
        emit(db, "Kept")
        with pytest.raises(KeyError), outlog.transaction(db):
            emit(db, "Undone")
            raise KeyError

    assert types(other) == ["Kept"]


def test_a_transaction_that_ends_inside_its_block_is_an_error(db: sqlite3.Connection, other: sqlite3.Connection) -> None:
    with pytest.raises(RuntimeError, match="has ended inside its block"), outlog.transaction(db):
        db.execute("ROLLBACK")  # as SQLite does after some errors
        db.execute("BEGIN")
        emit(db, "SecondHalf")

    assert types(other) == []


@pytest.mark.parametrize("mode", [{}, {"autocommit": False}, {"autocommit": False, "isolation_level": None}])
def test_a_transaction_that_a_write_has_left_open_is_an_error(tmp_path: Path, other: sqlite3.Connection, mode: dict[str, Any]) -> None:
    with closing(sqlite3.connect(tmp_path / "app.db", **mode)) as db:
        db.execute("INSERT INTO outbox (rowid, type) VALUES (1, 'Earlier')")
        with suppress(sqlite3.IntegrityError):
            db.execute("INSERT INTO outbox (rowid) VALUES (1)")

        with pytest.raises(RuntimeError, match=r"db.commit\(\) or db.rollback\(\)"), outlog.transaction(db):
            emit(db, "NeverCommitted")

        db.commit()
        with outlog.transaction(db):
            emit(db, "Later")
    assert types(other) == ["Earlier", "Later"]


@pytest.mark.parametrize("db", ["no isolation level", "autocommit"], indirect=True)
def test_it_nests_in_the_callers_own_begin(db: sqlite3.Connection, other: sqlite3.Connection) -> None:
    db.execute("BEGIN")
    with outlog.transaction(db):
        emit(db, "Nested")
    assert types(other) == []

    db.execute("COMMIT")
    assert types(other) == ["Nested"]


def test_emit_needs_an_open_transaction(other: sqlite3.Connection) -> None:
    with pytest.raises(RuntimeError, match=r"with outlog.transaction\(db\):"), other:
        emit(other, "First")

    with other:
        other.execute("DELETE FROM outbox")
        emit(other, "AfterAWrite")
    assert types(other) == ["AfterAWrite"]


def test_a_worker_acknowledges_no_block_in_a_forgotten_transaction(service: Service) -> None:
    service.start("deliver: { jobs: { pull: true, backoff: 1ms } }\n")
    service.emit("fails", "forgotten", "nested")
    shop, stop = sqlite3.connect("shop.db"), threading.Event()
    shop.execute("CREATE TABLE done (job NOT NULL)")

    def handler(event: outlog.Event) -> None:
        if event.payload == "fails":
            with suppress(sqlite3.IntegrityError):
                shop.execute("INSERT INTO done VALUES (NULL)")
            return
        if event.payload == "nested":
            shop.execute("BEGIN")
        with outlog.transaction(shop):
            shop.execute("INSERT INTO done VALUES (?)", [f"{event.payload} {event.attempt}"])
        if event.payload == "nested":
            shop.commit()
            stop.set()

    outlog.work("jobs", handler, url=service.url, stop=stop)

    with closing(shop):
        assert shop.execute("SELECT job FROM done").fetchall() == [("forgotten 2",), ("nested 1",)]
