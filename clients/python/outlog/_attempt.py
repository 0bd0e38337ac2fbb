"""One call of a handler. It succeeds only if its work is finished, and its records of once are committed or gone."""

import asyncio
import functools
import inspect
import logging
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent import futures
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from ._caller import Caller
from ._record import OuterTransactions, Record, is_in_event_loop
from .event import Event

_log = logging.getLogger("outlog")


@dataclass(eq=False)
class Attempt:
    target: str
    """It is empty if the test helper was given no target."""
    event: Event
    records: list[Record] = field(default_factory=list)
    caller: Caller = field(default_factory=Caller)
    has_returned: bool = False
    """The attempt still counts as running while its records are settled."""

    def add(self, record: Record) -> None:
        if self.has_returned:
            _log.warning(
                "once was called for event %s after its handler had returned, so a failure of this work is not retried; "
                "await the work, or return its future",
                self.event.event_id,
            )
            return

        self.records.append(record)
        for other in self.others_sharing(record):
            other.was_shared = record.was_shared = True

    def others_sharing(self, record: Record) -> list[Record]:
        """Return the records that other running attempts may have in the same transaction."""
        others = [other for attempt in _running.copy() if attempt is not self for other in attempt.records]
        return [other for other in others if other.transaction is record.transaction]


_running: list[Attempt] = []
_current: ContextVar[Attempt | None] = ContextVar("outlog_attempt", default=None)


def attempt_of(event: Event) -> Attempt | None:
    """Return the caller's attempt. The event itself is tried first, because a thread pool does not pass the context on."""
    for attempt in _running.copy():
        if attempt.event is event:
            return attempt

    # A task that a handler has started keeps its context, even if it continues with other events.
    current = _current.get()
    return current if current and (current in _running or current.event.event_id == event.event_id) else None


class Runner:
    """Runs the attempts of one handler, for a worker or for the test helper."""

    def __init__(self, target: str, handler: Callable[[Event], object], wait: Callable[[Awaitable[Any]], Any], is_test: bool = False) -> None:
        """wait runs an awaitable in the handler's event loop, and returns its result."""
        self._target = target
        self._handler = handler
        self._wait = wait
        self._is_test = is_test
        self._outer = OuterTransactions(is_test)
        self._has_warned = False

    def run(self, event: Event) -> None:
        """Call the handler, and raise unless the event may be acknowledged."""
        self._outer.forget_ended()
        attempt = Attempt(self._target, event)
        _running.append(attempt)
        token = _current.set(attempt)

        has_failed = True
        try:
            self._finish(self._handler(event))
            has_failed = False
        finally:
            _current.reset(token)
            attempt.has_returned = True
            # The newest record comes first, because the rollback for an older one would remove it unnoticed.
            undone = [record for record in reversed(attempt.records) if self._settle_in_its_thread(attempt, record, has_failed)]
            _running.remove(attempt)

        if undone:
            raise RuntimeError("the handler returned without a commit after once, so its work was rolled back; commit before it returns")

    def _finish(self, result: object) -> None:
        """Finish all work that a handler has returned, and then raise the first error. No work overlaps with a retry that way."""
        pending = [result]
        seen: dict[int, object] = {}  # a list can contain itself, and an awaitable can return itself
        errors: list[BaseException] = []
        while pending:
            value = pending.pop()
            if id(value) in seen:
                continue
            seen[id(value)] = value

            try:
                pending += reversed(self._results_of(value))
            except (Exception, asyncio.CancelledError) as error:
                errors.append(error)

        if errors:
            raise errors[0]

    def _results_of(self, value: object) -> list[object]:
        """Wait for one returned value, and return the values that it holds. Raise if it is work that nothing will run."""
        if _is_generator(value):
            raise TypeError("the handler is a generator or has returned one, so that code has not run; remove its yield, or iterate over it")
        if _is_uncalled_transaction(value):
            raise TypeError("the handler has returned a transaction that has not run; call it, or write `with transaction.atomic():`")

        if inspect.isawaitable(value):
            return [self._wait(value)]
        if isinstance(value, futures.Future):
            return [value.result()]
        if isinstance(value, list | tuple | set):
            return [item for item in value if not _is_finished_coroutine(item)]

        may_be_work = inspect.isroutine(value) or isinstance(value, functools.partial | map | threading.Thread)
        if may_be_work and not self._has_warned:
            self._has_warned = True
            _log.warning(
                "the handler has returned a %s, which outlog neither calls nor waits for; finish all work before the handler returns",
                type(value).__name__,
            )
        return []

    def _settle_in_its_thread(self, attempt: Attempt, record: Record, has_failed: bool) -> bool:
        """Call _settle where the record's connection may be used. If that is not possible, only report it."""

        async def settle_in_loop() -> bool:
            if not record.needs_greenlet:
                return self._settle(attempt, record, has_failed)

            from sqlalchemy.util import greenlet_spawn

            return await greenlet_spawn(self._settle, attempt, record, has_failed)

        try:
            if record.is_from_event_loop and not is_in_event_loop():
                return bool(self._wait(settle_in_loop()))
            return self._settle(attempt, record, has_failed)
        except Exception as error:
            _log.error(
                "the handler of event %s has left the transaction of once open, and it could not be rolled back (%s); "
                "the work may be lost, so commit or roll back before the handler ends",
                attempt.event.event_id,
                error,
            )
            return False

    def _settle(self, attempt: Attempt, record: Record, has_failed: bool) -> bool:
        """Roll back a record that the attempt has left uncommitted, and return True then. Report any other that may hide undone work."""
        is_open = record.is_open()
        may_be_lost = record.was_shared or record.may_be_dropped()
        if not (is_open or has_failed or may_be_lost):
            return False

        # A transaction that follows the record's commit stays open, because a later commit may store its writes.
        is_committed = record.is_committed()
        is_pending = is_open and not is_committed
        is_foreign = is_pending and (record.is_outer(self._outer) or bool(attempt.others_sharing(record)))
        if is_pending and not is_foreign:
            if record.caller.runs_beside(attempt.caller):  # after a rollback, it would commit half of its work
                _log.error(
                    "the handler of event %s has ended while another task or thread has the transaction of once open; "
                    "its work may be lost, so wait for its commit or rollback",
                    attempt.event.event_id,
                )
                return False
            if record.undo():
                return True

        if has_failed and (record.is_visible() if is_foreign else record.is_committed()):
            _log.error(
                "the failed attempt for event %s has left its record of once, so a retry will skip the work; "
                "commit or roll back the record together with the work, on a connection that no other worker uses",
                attempt.event.event_id,
            )

        if is_foreign:
            may_be_lost = not self._is_test  # a test's outer transaction is never committed
        if not has_failed and may_be_lost and is_committed is False:
            _log.warning(
                "event %s is acknowledged, but its record of once is not committed, so its work may be lost; "
                "commit before the handler returns, on a connection that no other worker uses",
                attempt.event.event_id,
            )
        return False


def _is_generator(value: object) -> bool:
    """Report whether a value is a generator, or a call of a @contextmanager function that was never entered."""
    if isinstance(value, AbstractContextManager | AbstractAsyncContextManager) and not inspect.isawaitable(value):
        value = getattr(value, "gen", None)
    return inspect.isgenerator(value) or inspect.isasyncgen(value)


def _is_finished_coroutine(value: object) -> bool:
    return inspect.iscoroutine(value) and inspect.getcoroutinestate(value) == inspect.CORO_CLOSED


def _is_uncalled_transaction(value: object) -> bool:
    """Report whether a value is Django's atomic(), or a function that it has wrapped."""
    transaction = sys.modules.get("django.db.transaction")
    if transaction is None:
        return False
    if inspect.isfunction(value):
        with suppress(ValueError):  # a variable of the closure has no value
            value = inspect.getclosurevars(value).nonlocals.get("self")
    return isinstance(value, transaction.Atomic)
