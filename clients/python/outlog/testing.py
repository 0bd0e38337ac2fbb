"""A real outlog process for tests. The pytest fixture `outbox` provides one."""

import json
import os
import shutil
import sqlite3
import subprocess
import time
from collections import Counter
from contextlib import closing
from importlib import metadata
from pathlib import Path

from .event import Event
from .worker import Handler, Queue


def binary() -> str:
    """Return the path of the outlog command: the one in this package's wheel, or else the one on PATH."""
    try:
        files = metadata.files("outlog") or []
    except metadata.PackageNotFoundError:
        files = []
    path = next((str(f.locate()) for f in files if f.name in ("outlog", "outlog.exe")), shutil.which("outlog"))
    if path is None:
        raise FileNotFoundError("the outlog command was not found; install the wheel, or put the binary on PATH")
    return path


class Outbox:
    """Runs outlog on a database, with one pull target whose retries are immediate."""

    def __init__(self, directory: Path, database: Path | None = None) -> None:
        """Start outlog with its files in directory. The table outbox is created if the database lacks it."""
        self.database = (database or directory / "app.db").absolute()
        """The SQLite file that the code under test should use."""
        self._config = directory / "outlog.yaml"
        self._delivered = 0
        with closing(sqlite3.connect(self.database, timeout=30)) as db:
            db.execute("PRAGMA journal_mode = wal")
            if not db.execute("SELECT 1 FROM sqlite_master WHERE name = 'outbox'").fetchone():
                db.executescript(subprocess.check_output([binary(), "init", self.database], text=True))
        settings = {
            "database": str(self.database),
            "dir": "data",
            "remove_rows": False,  # deliver counts them
            "deliver": {"test": {"pull": True, "backoff": "1ms", "attempts": 1000}},
        }
        self._config.write_text(json.dumps(settings, ensure_ascii=False), encoding="utf-8")  # JSON is valid YAML
        arguments = ["run", "--file", str(self._config), "--http", "127.0.0.1:0", "--from", "beginning", "--log-level", "error"]
        self._process = subprocess.Popen([binary(), *arguments], stdout=subprocess.PIPE, env=_environment())
        assert self._process.stdout
        ready = self._process.stdout.readline()
        if not ready:
            self.close()
            raise RuntimeError("outlog did not start; its standard error has the reason")
        self._queue = Queue("http://" + json.loads(ready)["http"], "test", None, lease=60)

    def deliver(self, handler: Handler = lambda _: None, *, attempts: int = 3, timeout: float = 30) -> list[Event]:
        """Pass each committed event that is not delivered yet to handler, and return these events.

        Events that handler itself emits are included. If handler raises an exception, the event is
        retried at once; after attempts failures of one event, the exception is raised here.
        timeout limits the wait for each event, without the time that handler takes.
        """
        events: list[Event] = []
        failures: Counter[str] = Counter()
        deadline = time.monotonic() + timeout
        while missing := self._rows() - self._delivered:
            if missing < 0:
                raise RuntimeError("rows were deleted from the table outbox; use a new Outbox after clearing the database")
            if time.monotonic() > deadline:
                command = [binary(), "status", "--dir", str(self._config.with_name("data"))]
                status = subprocess.run(command, capture_output=True, text=True, env=_environment()).stdout
                raise TimeoutError(f"{missing} of the committed events did not arrive within {timeout} s:\n{status}")
            if not (leased := self._queue.lease(wait=1)):
                continue
            receipt, event = leased
            if failure := self._queue.handle(receipt, event, handler):
                failures[event.event_id] += 1
                if failures[event.event_id] >= attempts:
                    raise failure
            else:
                events.append(event)
                self._delivered += 1
            deadline = time.monotonic() + timeout
        return events

    def close(self) -> None:
        """End the outlog process."""
        self._process.kill()
        self._process.communicate()

    def _rows(self) -> int:
        with closing(sqlite3.connect(self.database, timeout=30)) as db:
            return int(db.execute("SELECT count(*) FROM outbox").fetchone()[0])


def _environment() -> dict[str, str]:
    """Return the environment without outlog's own variables, which could point the test at a real installation."""
    return {name: value for name, value in os.environ.items() if not name.startswith("OUTLOG_")}
