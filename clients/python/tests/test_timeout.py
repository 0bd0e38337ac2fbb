"""A worker and the test helper stop a handler at the timeout of its target."""

import asyncio
import signal
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import pytest
from conftest import LIMIT, Service

import outlog
from outlog._limit import Limit
from outlog.testing import Outbox, make_event

LIMITED = "deliver: { jobs: { pull: true, timeout: 1s, backoff: 1ms } }\n"


def hang_in_a_retry_loop() -> None:
    deadline = time.monotonic() + LIMIT
    while time.monotonic() < deadline:
        with suppress(Exception):
            time.sleep(LIMIT)


def test_a_hanging_handler_is_interrupted_and_retried(service: Service) -> None:
    service.start(LIMITED)
    service.emit("hangs")
    stop, attempts = threading.Event(), []

    def handler(event: outlog.Event) -> None:
        attempts.append(event.attempt)
        if event.attempt == 1:
            hang_in_a_retry_loop()
        stop.set()

    outlog.work("jobs", handler, url=service.url, stop=stop)

    assert attempts == [1, 2]
    history = service.command("explain", "order/1", "--json")
    assert "TimeoutError: the handler did not finish within the target's timeout of 1 s" in history


def test_an_async_handler_has_ended_before_its_retry(service: Service) -> None:
    service.start(LIMITED)
    service.emit("hangs")
    stop, steps = threading.Event(), []

    async def handler(event: outlog.Event) -> None:
        steps.append("begins")
        if event.attempt == 1:
            try:
                await asyncio.sleep(LIMIT)
            except asyncio.CancelledError:
                await asyncio.sleep(0.2)
                steps.append("has cleaned up")
                raise
        stop.set()

    outlog.work("jobs", handler, url=service.url, stop=stop)

    assert steps == ["begins", "has cleaned up", "begins"]


@pytest.mark.parametrize("kind", ["future", "map", "future of a task"])
def test_returned_work_is_awaited_inside_the_limit(service: Service, kind: str) -> None:
    service.start(LIMITED)
    service.emit("hangs")
    stop = threading.Event()
    queued: list[str] = []

    def handler(event: outlog.Event) -> object:
        if event.attempt > 1:
            stop.set()
            return None
        if kind == "map":
            return pool.map(lambda job: job(), [stop.wait, lambda: queued.append("has run")])
        return [pool.submit(stop.wait), pool.submit(queued.append, "has run")]

    async def async_handler(event: outlog.Event) -> object:
        return handler(event)

    with ThreadPoolExecutor(1) as pool:
        if kind == "future of a task":
            outlog.work("jobs", async_handler, url=service.url, stop=stop, concurrency=2)
        else:
            outlog.work("jobs", handler, url=service.url, stop=stop)

    assert queued == [], "work that has not begun is cancelled"
    assert "timeout of 1 s" in service.command("explain", "order/1", "--json")


def test_the_signal_is_left_alone_without_a_timeout(service: Service) -> None:
    service.start("deliver: { jobs: { pull: true } }\n")
    service.emit("job")
    stop, seen = threading.Event(), []

    def handler(_: outlog.Event) -> None:
        seen.append(signal.getsignal(signal.SIGALRM))
        stop.set()

    outlog.work("jobs", handler, url=service.url, stop=stop)

    assert seen == [signal.getsignal(signal.SIGALRM)]


def test_another_alarm_continues_after_the_handler() -> None:
    signal.setitimer(signal.ITIMER_REAL, 100)
    Limit(make_event("OrderPlaced", {}), 1).on_call(lambda: None)
    remaining, _ = signal.setitimer(signal.ITIMER_REAL, 0)

    assert 90 < remaining <= 100


def test_the_test_helper_applies_the_timeout(tmp_path: Path) -> None:
    config = tmp_path / "outlog.yaml"
    config.write_text("deliver:\n  jobs: { pull: true, timeout: 1s }\n  hook: { webhook: 'https://crm.invalid', timeout: 1s }\n")

    with Outbox() as outbox:
        with closing(sqlite3.connect(outbox.database)) as db, outlog.transaction(db):
            outlog.emit(db, "order", 1, "OrderPlaced", {})

        with pytest.raises(TimeoutError, match="timeout of 1 s"):
            outbox.deliver(lambda _: hang_in_a_retry_loop(), target="jobs", config=config, attempts=1)
        assert len(outbox.deliver(lambda _: time.sleep(1.2), target="hook", config=config)) == 1, "a webhook's timeout stops no handler"
