"""The task or thread that has called once. It can outlive its handler, as after a timeout or a failed gather."""

import asyncio
import sys
import threading
import traceback
from contextlib import suppress
from types import FrameType
from typing import Any

_THREAD_MODULES = ("threading", "concurrent.futures.thread")


class Caller:
    """The task that creates this object, or else the job that its thread is running."""

    def __init__(self) -> None:
        self._thread = threading.get_ident()
        self._task: asyncio.Task[Any] | None = None
        with suppress(RuntimeError):  # there is no event loop
            self._task = asyncio.current_task()
        self._job = None if self._task else _job_of(sys._getframe())

    def runs_beside(self, other: "Caller") -> bool:
        """Report whether this caller is still running, and is not the other one."""
        if self._task:
            return self._task is not other._task and not self._task.done()
        if self._thread == other._thread:
            return False

        frame = sys._current_frames().get(self._thread)
        return frame is not None and _job_of(frame) is self._job


def _job_of(innermost: FrameType) -> FrameType | None:
    """Return a stack's outermost frame that does not belong to its thread or pool."""
    frames = [frame for frame, _ in traceback.walk_stack(innermost) if frame.f_globals.get("__name__") not in _THREAD_MODULES]
    return frames[-1] if frames else None
