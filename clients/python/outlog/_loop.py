"""The event loop of a worker that was started from synchronous code."""

import asyncio
import contextvars
import inspect
import threading
from collections.abc import Awaitable, Callable
from concurrent import futures
from queue import SimpleQueue
from typing import Any

from ._record import is_in_event_loop

_Call = tuple[Callable[[], Any], futures.Future[Any]]


class Loop:
    """Runs coroutines from synchronous code. They share one event loop, because connection pools belong to a loop."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._calls: SimpleQueue[_Call | None] | None = None  # for the thread of call

    def finish(self, result: Any) -> Any:
        """Return the result of a call, and await it first if the function was async."""
        if not inspect.isawaitable(result):
            return result
        return self.get().run_until_complete(awaited(result))

    def call(self, blocking: Callable[[], Any]) -> Any:
        """Return a function's result. Once there is a loop, it runs meanwhile, so that a pool notices a closed connection."""
        if self._loop is None:
            return blocking()
        if self._calls is None:
            self._calls = SimpleQueue()
            threading.Thread(target=_make_calls, args=(self._calls,), name="outlog worker", daemon=True).start()

        ended: futures.Future[Any] = futures.Future()
        self._calls.put((blocking, ended))
        return self._loop.run_until_complete(asyncio.wrap_future(ended, loop=self._loop))

    def get(self) -> asyncio.AbstractEventLoop:
        if is_in_event_loop():
            raise TypeError("an async function cannot be awaited here, because this thread runs an event loop; use asyncio.to_thread")
        self._loop = self._loop or asyncio.new_event_loop()
        return self._loop

    def close(self) -> None:
        if self._calls:
            self._calls.put(None)
            self._calls = None
        if self._loop:
            self._loop.close()
            self._loop = None


def start_thread(function: Callable[[], None], loop: asyncio.AbstractEventLoop) -> asyncio.Future[None]:
    """Call a function in a new thread. asyncio's own pool has too few threads to keep one for ever."""
    ended: futures.Future[None] = futures.Future()
    threading.Thread(target=contextvars.copy_context().run, args=(_resolve, function, ended), name="outlog worker", daemon=True).start()
    return asyncio.wrap_future(ended, loop=loop)


async def awaited(result: Awaitable[Any]) -> Any:
    return await result


def _make_calls(calls: SimpleQueue[_Call | None]) -> None:
    while call := calls.get():
        _resolve(*call)


def _resolve(function: Callable[[], Any], future: futures.Future[Any]) -> None:
    try:
        future.set_result(function())
    except BaseException as error:
        future.set_exception(error)
