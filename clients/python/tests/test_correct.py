"""Correct handlers do each job once, and the client neither fails nor accuses them."""

import asyncio
import sqlite3
from collections.abc import Awaitable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import correct_orms  # noqa: F401
import pytest
from asgiref.sync import sync_to_async
from correct import STYLES
from django.db import connections

from outlog import RetryAfter
from outlog._attempt import Runner
from outlog._loop import Loop, awaited
from outlog.testing import make_event

ORDERS = range(12)
TABLES = "CREATE TABLE done (id PRIMARY KEY); CREATE TABLE outbox (aggregate_type, aggregate_id, type, payload)"


@pytest.mark.parametrize("name", STYLES)
def test_correct_style(tmp_path: Path, caplog: pytest.LogCaptureFixture, name: str) -> None:
    style, path = STYLES[name], tmp_path / "app.db"
    with closing(sqlite3.connect(path)) as db:
        db.executescript(f"PRAGMA journal_mode = {style.journal}; {TABLES}")
    handler = style.setup(path)

    def work(orders: range, shared_loop: asyncio.AbstractEventLoop) -> None:
        def wait_in_shared_loop(awaitable: Awaitable[Any]) -> Any:
            return asyncio.run_coroutine_threadsafe(awaited(awaitable), shared_loop).result()

        with closing(Loop()) as own_loop:
            runner = Runner("jobs", handler, wait_in_shared_loop if style.shares_loop else own_loop.finish)
            for order in orders:
                event = make_event("OrderPlaced", order)
                try:
                    runner.run(event)
                except (ConnectionError, TimeoutError, RetryAfter):
                    runner.run(replace(event, attempt=2))

    async def run_workers() -> None:
        shares = [ORDERS[first :: style.workers] for first in range(style.workers)]
        await asyncio.gather(*(asyncio.to_thread(work, share, asyncio.get_running_loop()) for share in shares))
        await sync_to_async(connections.close_all)()  # that thread outlives the test

    asyncio.run(run_workers())

    with closing(sqlite3.connect(path)) as db:
        assert [id for (id,) in db.execute("SELECT id FROM done ORDER BY id")] == list(ORDERS)
    assert [record.levelname for record in caplog.records if record.name == "outlog"] == ["WARNING"] * style.doubts
