"""Correct ways to write a handler with SQLAlchemy and Django. Importing this adds them to correct.STYLES."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any

import sqlalchemy
from asgiref.sync import async_to_sync, sync_to_async
from conftest import LIMIT, django_connection
from correct import STYLES, Done, Style, book, job, style
from django.db import close_old_connections, connections, transaction
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from outlog import Event, emit, once
from outlog.worker import Handler


def engine_of(path: Path, pool: Any = None, **options: Any) -> sqlalchemy.Engine:
    return sqlalchemy.create_engine(f"sqlite:///{path}", poolclass=pool, connect_args={"timeout": LIMIT, **options})


def async_engine_of(path: Path, pool: Any = None) -> AsyncEngine:
    return create_async_engine(f"sqlite+aiosqlite:///{path}", poolclass=pool, connect_args={"timeout": LIMIT})


def in_transaction(source: Any, work: Callable[[Any, Event], None] = job) -> Handler:
    def handler(event: Event) -> None:
        with source.begin() as connection:
            work(connection, event)

    return handler


@style(workers=4)
def session_begins(path: Path, work: Callable[[Any, Event], None] = job, **options: Any) -> Handler:
    return in_transaction(sessionmaker(engine_of(path, **options)), work)


@style(workers=4)
def hook_begins_immediately(path: Path) -> Handler:
    engine = engine_of(path, isolation_level=None)
    sqlalchemy.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    return in_transaction(sessionmaker(engine))


@style(workers=2)
def session_commits(path: Path) -> Handler:
    engine = engine_of(path)

    def handler(event: Event) -> None:
        with Session(engine) as session:
            job(session, event)
            session.commit()

    return handler


@style(workers=2)
def scoped_session_is_removed(path: Path) -> Handler:
    session = scoped_session(sessionmaker(engine_of(path)))

    def handler(event: Event) -> None:
        try:
            job(session, event)
            session.commit()
        finally:
            session.remove()

    return handler


@style()
def long_lived_session(path: Path) -> Handler:
    session = Session(engine_of(path))

    def handler(event: Event) -> None:
        try:
            job(session, event)
        except ConnectionError:
            session.rollback()
            raise
        session.commit()
        session.query(Done).count()

    return handler


@style()
def session_joins_a_connection(path: Path) -> Handler:
    def work(connection: sqlalchemy.Connection, event: Event) -> None:
        with Session(connection) as session:
            job(session, event)
            session.flush()

    return in_transaction(engine_of(path), work)


@style()
def conflict_in_a_savepoint(path: Path) -> Handler:
    def work(session: Session, event: Event) -> None:
        job(session, event)
        with suppress(sqlalchemy.exc.IntegrityError), session.begin_nested():
            emit(session, "order", 1, "Repeated", {})
            session.add(Done(id=event.payload))

    return session_begins(path, work)


@style()
def emit_in_hooks(path: Path) -> Handler:
    sessions = sessionmaker(engine_of(path))
    for hook in ("before_flush", "after_flush", "before_commit"):
        sqlalchemy.event.listen(sessions, hook, lambda session, *_: emit(session, "order", 1, "Changed", {}))
    return in_transaction(sessions)


@style()
def flask_context(path: Path) -> Handler:
    app = Flask("shop")
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{path}"
    db = SQLAlchemy(app)

    def handler(event: Event) -> None:
        with app.app_context():
            job(db.session, event)
            db.session.commit()

    return handler


@style(workers=4, shares_loop=True)
def async_session(path: Path, name: str = "job", pool: Any = None) -> Callable[[Event], Coroutine[Any, Any, None]]:
    engine = async_engine_of(path, pool)

    async def handler(event: Event) -> None:
        async with AsyncSession(engine) as session, session.begin():
            await session.run_sync(job, event, name)

    return handler


@style()
def async_session_commits(path: Path) -> Handler:
    engine = async_engine_of(path)

    async def handler(event: Event) -> None:
        async with AsyncSession(engine) as session:
            await session.run_sync(job, event)
            await session.commit()

    return handler


@style(workers=4, shares_loop=True)
def async_connection_times_out(path: Path) -> Handler:
    engine = async_engine_of(path)

    async def handler(event: Event) -> None:
        async with asyncio.timeout(None) as timeout, engine.begin() as connection:
            await connection.run_sync(book, event)
            if event.attempt == 1:
                timeout.reschedule(0)
                await asyncio.sleep(LIMIT)

    return handler


@style(workers=4)
def django_atomic(path: Path) -> Handler:
    connection = django_connection(path)
    return lambda event: transaction.atomic(job)(connection, event)


@style(workers=2)
def django_closes_old_connections(path: Path) -> Handler:
    connection = django_connection(path)

    def handler(event: Event) -> None:
        close_old_connections()
        try:
            with transaction.atomic(durable=True):
                job(connection, event)
        finally:
            close_old_connections()

    return handler


@style()
def django_with_two_databases(path: Path) -> Handler:
    nested = django_atomic(path)
    django_connection(path.with_name("other.db"), "other")

    def handler(event: Event) -> None:
        with transaction.atomic(), transaction.atomic("other"):
            once(connections["other"], event, "job")
            nested(event)

    return handler


STYLES |= {
    "null_pool": Style(lambda path: session_begins(path, pool=sqlalchemy.NullPool), workers=4),
    "static_pool": Style(lambda path: session_begins(path, pool=sqlalchemy.StaticPool)),
    "session_without_autocommit": Style(lambda path: session_begins(path, autocommit=False)),
    "engine_begins": Style(lambda path: in_transaction(engine_of(path)), workers=4),
    "connection_of_a_session": Style(lambda path: session_begins(path, lambda session, event: job(session.connection(), event))),
    "async_session_unnamed": Style(lambda path: async_session(path, name="")),
    "async_session_in_own_loop": Style(lambda path: lambda event: asyncio.run(async_session(path, pool=sqlalchemy.NullPool)(event))),
    "django_sync_to_async": Style(lambda path: sync_to_async(django_atomic(path)), workers=4, shares_loop=True),
    "django_sync_to_async_closes": Style(lambda path: sync_to_async(django_closes_old_connections(path)), workers=4, shares_loop=True),
    "django_in_work_async": Style(django_atomic, workers=2, shares_loop=True),
    "django_async_to_sync": Style(lambda path: async_to_sync(sync_to_async(django_atomic(path)))),
}
