"""A worker for a pull target."""

import http.client
import inspect
import json
import logging
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any
from urllib.parse import quote, urlsplit

from .event import Event

Handler = Callable[[Event], object]

_log = logging.getLogger("outlog")
_RETRY_SECONDS = 0.5  # between requests while outlog is unreachable


class OutlogError(Exception):
    """outlog refused a request, for example because of a wrong target name or token."""


class Unavailable(Exception):
    """outlog is unreachable or restarting. The request can be repeated."""


def work(
    target: str,
    handler: Handler,
    *,
    url: str = "http://127.0.0.1:7117",
    token: str | None = None,
    lease: float = 60,
    stop: threading.Event | None = None,
) -> None:
    """Call handler for each event of a pull target, one event at a time, until it is told to stop.

    An event is acknowledged when handler returns. If handler raises an exception, outlog counts a
    failed attempt and retries later. The event's lease (in seconds) is renewed while handler runs,
    and the worker waits for outlog if that restarts.

    Setting stop ends the worker after the current event. Without stop, SIGINT and SIGTERM do
    that, and a second signal has its usual effect. Raises OutlogError.
    """
    queue = Queue(url, target, token, lease)
    with _stop_signal(stop) as stopping:
        reachable = True
        while not stopping.is_set():
            try:
                # A short wait lets the worker stop without abandoning a request, which might be
                # leasing an event at that moment.
                leased = queue.lease(wait=1)
            except Unavailable as error:
                if reachable:
                    _log.warning("outlog is unreachable; retrying: %s", error)
                reachable = False
                time.sleep(_RETRY_SECONDS)
                continue
            reachable = True
            if leased and (failure := queue.handle(*leased, handler)):
                _log.error("the handler failed for event %s", leased[1].event_id, exc_info=failure)


class Queue:
    """The HTTP interface of one pull target."""

    def __init__(self, url: str, target: str, token: str | None, lease: float) -> None:
        self._url = urlsplit(url)
        if self._url.scheme not in ("http", "https") or not self._url.hostname or self._url.username:
            raise ValueError("invalid url; write it like http://127.0.0.1:7117, and pass credentials as token")
        if token and not (token.isascii() and token.isprintable()):
            raise ValueError("invalid token; remove the line break or other special characters from it")
        self._path = f"{self._url.path.rstrip('/')}/pull/{quote(target, safe='')}"
        self._headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
        self._lease = lease

    def lease(self, wait: float) -> tuple[str, Event] | None:
        """Return the next event with its receipt, or None if there is none within wait seconds."""
        events = self._post(f"?max=1&wait={wait}s&lease={self._lease}s", {}, timeout=wait + 30)["events"]
        return (events[0]["receipt"], Event.from_document(events[0])) if events else None

    def handle(self, receipt: str, event: Event, handler: Handler) -> Exception | None:
        """Run the handler, report the outcome to outlog, and return the handler's exception."""
        done = threading.Event()
        renewal = threading.Thread(target=self._renew, args=(receipt, done), daemon=True)
        renewal.start()
        failure = None
        try:
            result = handler(event)
            if inspect.iscoroutine(result):  # it has not run, so it must not be acknowledged
                result.close()
                raise TypeError("the handler is async; wrap it in a function that calls asyncio.run")
        except Exception as error:
            failure = error
        except BaseException as error:  # such as SystemExit or pytest.fail; the event need not wait for its lease
            with suppress(Unavailable, OutlogError):
                self._post("/nack", {"receipts": [receipt], "error": repr(error)[:1000]}, timeout=1)
            raise
        finally:
            done.set()
            renewal.join()
        if failure is None:
            self._settle("/ack", {"receipts": [receipt]}, event)
        else:
            self._settle("/nack", {"receipts": [receipt], "error": repr(failure)[:1000]}, event)
        return failure

    def _renew(self, receipt: str, done: threading.Event) -> None:
        pause = self._lease / 3
        while not done.wait(pause):
            try:
                if self._post(f"/extend?lease={self._lease}s", {"receipts": [receipt]}, timeout=self._lease / 3) is None:
                    return
                pause = self._lease / 3
            except (Unavailable, OutlogError):  # if the error lasts, _settle reports it
                pause = min(_RETRY_SECONDS, self._lease / 3)

    def _settle(self, action: str, body: dict[str, Any], event: Event) -> None:
        """Send an ack or nack. A lease survives a restart of outlog, so retry until it must have expired."""
        deadline = time.monotonic() + self._lease
        while time.monotonic() < deadline:
            try:
                if self._post(action, body, timeout=30) is not None:
                    return
                break
            except Unavailable:
                time.sleep(_RETRY_SECONDS)
        _log.warning("the lease of event %s has expired, so the event will be delivered again", event.event_id)

    def _post(self, action: str, body: dict[str, Any], timeout: float) -> Any:
        """Return the decoded response, or None if the lease has expired."""
        # Unlike urllib, http.client follows no redirects and uses no proxy, so the token goes nowhere else.
        connect = http.client.HTTPSConnection if self._url.scheme == "https" else http.client.HTTPConnection
        connection = connect(self._url.netloc, timeout=timeout)
        try:
            connection.request("POST", self._path + action, json.dumps(body), self._headers)
            response = connection.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise Unavailable(error) from error
        finally:
            connection.close()
        if response.status == 200:
            return json.loads(text)
        if response.status == 409 and "receipts" in body:
            return None
        message = f"POST {self._path}: {response.status} {text[:500].decode(errors='replace').strip()}"
        raise Unavailable(message) if response.status >= 500 or response.status == 429 else OutlogError(message)


@contextmanager
def _stop_signal(stop: threading.Event | None) -> Iterator[threading.Event]:
    """Yield stop. If there is none, yield an event that the first SIGINT or SIGTERM sets."""
    if stop is not None or threading.current_thread() is not threading.main_thread():
        yield stop or threading.Event()
        return
    stopping = threading.Event()
    previous = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}

    def finish(*_: object) -> None:
        stopping.set()
        for number, handler in previous.items():
            signal.signal(number, handler)

    for number in previous:
        signal.signal(number, finish)
    try:
        yield stopping
    finally:
        finish()
