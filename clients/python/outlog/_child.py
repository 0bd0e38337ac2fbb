"""The process in which a worker with processes runs its jobs. It gets them from its parent, and never talks to outlog."""

import asyncio
import marshal
import os
import signal
import socket
import sys
import threading
from contextlib import suppress
from typing import Any, NamedTuple, NoReturn

from ._attempt import Runner
from ._failure import Failure, report_failure
from ._limit import Cancelled, HandedBack, LeaseLost, Limit
from ._loop import Loop
from .event import Event

PARENT_VARIABLE = "OUTLOG_PARENT"  # the fields of Parent, separated by spaces
REASONS = (HandedBack, LeaseLost, Cancelled)  # the parent writes the index of one to the control pipe
_SIZE_BYTES = 4


class Parent(NamedTuple):
    """What a child inherits."""

    pid: int
    channel: int  # a socket for jobs and their results
    control: int  # a pipe for an interruption; its end means that the parent has died
    lifeline: int  # a pipe that only has to stay open
    control_inode: int


class Channel:
    """Carries one message at a time between a parent and its child."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self._reader = connection.makefile("rb")

    def send(self, message: Any) -> None:
        data = marshal.dumps(message)
        self.socket.sendall(len(data).to_bytes(_SIZE_BYTES, "big") + data)

    def receive(self) -> Any:
        """Return the next message, or None if the other side has closed the channel."""
        with suppress(OSError, EOFError):
            size = int.from_bytes(self._reader.read(_SIZE_BYTES), "big")
            return marshal.loads(self._reader.read(size))
        return None

    def close(self) -> None:
        self._reader.close()
        self.socket.close()


def find_parent() -> Parent | None:
    """Return None unless a worker has started this process. The programs that a job starts inherit only the variable."""
    try:
        parent = Parent(*map(int, os.environ.get(PARENT_VARIABLE, "").split()))
    except (TypeError, ValueError):
        return None

    with suppress(OSError):
        if os.fstat(parent.control).st_ino == parent.control_inode:
            return parent
    if os.getppid() == parent.pid:
        raise RuntimeError("this program has closed the files that connect it to its worker; with processes, keep inherited files open")
    return None


class Child:
    """Runs the jobs of a parent. After an interruption it gets no further one."""

    _has_served = False

    def __init__(self, parent: Parent, runner: Runner, loop: Loop) -> None:
        self._parent = parent
        self._runner = runner
        self._loop = loop
        self._limit: Limit | None = None
        self._reason: HandedBack | LeaseLost | Cancelled | None = None

    def serve(self) -> NoReturn:
        """Run jobs until the parent closes the channel. Then exit, so that the code after work runs only in the parent."""
        if Child._has_served:  # the program has caught SystemExit, and called work again
            os._exit(0)
        Child._has_served = True

        for descriptor in (self._parent.channel, self._parent.control, self._parent.lifeline):
            os.set_inheritable(descriptor, False)
        threading.Thread(target=self._follow_parent, name="outlog control", daemon=True).start()

        channel = Channel(socket.socket(fileno=self._parent.channel))
        channel.socket.settimeout(None)  # the program may have set a default
        channel.send(self._runner.target)
        while job := self._loop.call(channel.receive):
            self._run(channel, *job)
        channel.close()
        sys.exit(0)

    def _run(self, channel: Channel, fields: dict[str, Any], timeout: float | None) -> None:
        """Run a job, and send its failure and whether this process can take another."""
        event = Event(**fields)
        limit = self._limit = Limit(event, timeout)
        if self._reason:
            limit.interrupt(self._reason)

        failure: Failure | None = None
        try:
            self._runner.run(event, limit)
        except (Exception, asyncio.CancelledError) as error:
            failure = report_failure(event, error)
        except BaseException as error:  # such as SystemExit, which may also be a job's fork that ends
            if os.getpid() == os.getpgrp():
                channel.send((report_failure(event, error), False))
            raise

        with suppress(OSError, ValueError, AttributeError):
            sys.stdout.flush()  # a later job may get this process killed
        channel.send((failure, limit.reason is None))

    def _follow_parent(self) -> None:
        while code := os.read(self._parent.control, 1):
            self._reason = REASONS[code[0]]()
            if self._limit:
                self._limit.interrupt(self._reason)
        os.killpg(0, signal.SIGKILL)
