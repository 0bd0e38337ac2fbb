"""A job ends early when its worker hands it back, when its lease is lost, and when it is cancelled."""

import asyncio
import json
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
from conftest import LIMIT, Service

import outlog
from outlog.testing import make_event

ONE_ATTEMPT = "deliver: { jobs: { pull: true, attempts: 1 } }\n"

Reply = tuple[int, str, bytes]  # status, content type and body


def conflict(**fields: object) -> Reply:
    return 409, "application/problem+json", json.dumps(fields).encode()


class Fake(ThreadingHTTPServer):
    """Hands out an event for each receipt, and stops the worker once it has accepted the expected number of results."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), FakeHandler)
        self.stop = threading.Event()
        self.results: list[dict[str, Any]] = []
        self.reply: Callable[[str, list[str]], Reply | None] = lambda action, receipts: None
        self._events: list[dict[str, Any]] = []
        self._expected = 0

    def work(self, handler: outlog.worker.Handler, receipts: list[str], results: int, lease: float = 60) -> None:
        self._events = [asdict(make_event("Job", receipt)) | {"receipt": receipt} for receipt in receipts]
        self._expected = results
        outlog.work("jobs", handler, url=f"http://127.0.0.1:{self.server_port}", stop=self.stop, concurrency=len(receipts), lease=lease)

    def respond(self, action: str, body: dict[str, Any]) -> Reply:
        if reply := self.reply(action, body.get("receipts", [])):
            return reply
        if action in ("ack", "nack"):
            self.results.append(body | {"action": action})
        if len(self.results) >= self._expected:
            self.stop.set()

        events, self._events = self._events, []
        time.sleep(0 if events else 0.02)
        return 200, "application/json", json.dumps({"events": events}).encode()


class FakeHandler(BaseHTTPRequestHandler):
    server: Fake

    def do_POST(self) -> None:
        action = self.path.partition("?")[0].removeprefix("/pull/jobs").strip("/")
        status, content_type, body = self.server.respond(action, json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def fake() -> Iterator[Fake]:
    with Fake() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def next_event(service: Service) -> outlog.Event:
    stop, events = threading.Event(), []

    def handler(event: outlog.Event) -> None:
        events.append(event)
        stop.set()

    give_up = threading.Timer(LIMIT, stop.set)
    give_up.start()
    outlog.work("jobs", handler, url=service.url, stop=stop)
    give_up.cancel()
    return events[0]


@pytest.mark.parametrize(("is_async", "concurrency"), [(False, 1), (True, 1), (True, 2)])
def test_a_job_is_handed_back_after_grace(service: Service, is_async: bool, concurrency: int) -> None:
    service.start(ONE_ATTEMPT)
    service.emit("long")
    stop, was_last = threading.Event(), []

    def handler(event: outlog.Event) -> None:
        was_last.append(event.last_attempt)
        try:
            stop.set()
            with suppress(Exception):
                time.sleep(LIMIT)
        finally:
            was_last.append(event.last_attempt)

    async def async_handler(event: outlog.Event) -> None:
        was_last.append(event.last_attempt)
        stop.set()
        try:
            await asyncio.sleep(LIMIT)
        except asyncio.CancelledError as error:
            was_last.append(event.last_attempt)
            raise outlog.PermanentError("the first reason counts") from error

    outlog.work("jobs", async_handler if is_async else handler, url=service.url, stop=stop, grace=0, concurrency=concurrency)

    assert was_last == [True, False]
    event = next_event(service)
    assert (event.payload, event.attempt) == ("long", 1)


@pytest.mark.parametrize("returns_future", [False, True])
def test_a_job_that_cannot_be_interrupted_keeps_its_lease(
    service: Service, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, returns_future: bool
) -> None:
    monkeypatch.setattr("outlog._limit.END_SECONDS", 0)
    service.start(ONE_ATTEMPT)
    service.emit("long", "next")
    stop = threading.Event()

    def job(_: outlog.Event) -> None:
        stop.set()
        deadline = time.monotonic() + LIMIT
        while "processes=1" not in caplog.text and time.monotonic() < deadline:
            time.sleep(0.01)

    with ThreadPoolExecutor() as pool:
        handler = (lambda event: pool.submit(job, event)) if returns_future else job
        pool.submit(outlog.work, "jobs", handler, url=service.url, stop=stop, grace=0).result()

    assert caplog.text.count("processes=1") == 1
    assert next_event(service).payload == "next"


def test_only_the_cancelled_job_and_the_one_without_a_lease_are_interrupted(fake: Fake) -> None:
    fake.reply = lambda action, receipts: conflict(cancelled=["cancelled"]) if action == "extend" and "lost" in receipts else None
    interrupted: asyncio.Queue[str] = asyncio.Queue()

    async def handler(event: outlog.Event) -> None:
        if event.payload == "sound":
            assert {await interrupted.get(), await interrupted.get()} == {"cancelled", "lost"}
            return
        try:
            await asyncio.sleep(LIMIT)
        finally:
            interrupted.put_nowait(event.payload)

    fake.work(handler, ["cancelled", "lost", "sound"], results=2)

    assert sorted((result["action"], result["receipts"]) for result in fake.results) == [("ack", ["sound"]), ("nack", ["cancelled"])]


def test_a_result_outlasts_its_lease_and_a_proxys_refusals(fake: Fake, caplog: pytest.LogCaptureFixture) -> None:
    refusals = [(502, "text/plain", b""), (409, "text/plain", b""), (200, "text/html", b"<p>Back soon"), (404, "text/plain", b"not found")]
    fake.reply = lambda action, _: refusals.pop() if action == "ack" and refusals else None

    fake.work(lambda _: None, ["job"], results=1, lease=0.1)

    assert fake.results == [{"action": "ack", "receipts": ["job"]}]
    assert len(caplog.records) == 1


def test_a_refusal_is_final_before_outlog_has_answered(fake: Fake) -> None:
    fake.reply = lambda *_: (404, "text/plain", b"not found")
    with pytest.raises(outlog.OutlogError, match="404"):
        fake.work(print, ["job"], results=1)


@pytest.mark.parametrize(
    ("error", "outcome", "after"),
    [
        (outlog.RateLimited(8), "limit", "8.000000s"),
        (outlog.RateLimited("2"), "limit", "2.000000s"),
        (outlog.RateLimited("Sun, 06 Nov 1994 08:49:37 GMT"), "limit", "0.000000s"),
        (outlog.RateLimited(None), "limit", None),
        (outlog.Outage(ConnectionError("refused")), "outage", None),
    ],
)
def test_a_handler_reports_the_state_of_its_service(
    fake: Fake, caplog: pytest.LogCaptureFixture, error: Exception, outcome: str, after: str | None
) -> None:
    def handler(_: outlog.Event) -> None:
        raise error

    fake.work(handler, ["job"], results=1)

    assert (fake.results[0]["outcome"], fake.results[0].get("after")) == (outcome, after)
    assert "waits for its service" in caplog.text


@pytest.mark.parametrize("grace", [-1, float("nan"), "5", True])
def test_an_invalid_grace_is_refused(grace: Any) -> None:
    with pytest.raises(ValueError, match="invalid grace"):
        outlog.work("jobs", print, grace=grace)
