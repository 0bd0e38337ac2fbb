import json
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import django.conf
import django.db
import pytest

import outlog
from outlog.testing import binary

LIMIT = 120  # seconds; it only guards against a hang

django.conf.settings.configure(DATABASES={alias: {"ENGINE": "django.db.backends.sqlite3"} for alias in ("default", "other")})
django.setup()


def django_connection(path: Path, alias: str = "default") -> Any:
    connection = django.db.connection if alias == "default" else django.db.connections[alias]
    connection.close()
    connection.settings_dict.update(NAME=path, OPTIONS={"timeout": LIMIT})
    return connection


class Service:
    """An `outlog run` with a configuration of the test's choice, which can be killed and restarted."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.address = "127.0.0.1:0"
        self.process: subprocess.Popen[bytes] | None = None
        with closing(sqlite3.connect(directory / "app.db")) as db:
            db.executescript("PRAGMA journal_mode = wal;" + self.command("init", "app.db"))

    @property
    def url(self) -> str:
        return "http://" + self.address

    def command(self, *arguments: str) -> str:
        return subprocess.check_output([binary(), *arguments], cwd=self.directory, text=True, timeout=LIMIT)

    def start(self, settings: str | None = None) -> None:
        if settings:
            (self.directory / "outlog.yaml").write_text("database: app.db\n" + settings)
        self.process = subprocess.Popen([binary(), "run", "--http", self.address], cwd=self.directory, stdout=subprocess.PIPE)
        assert self.process.stdout
        self.address = json.loads(self.process.stdout.readline())["http"]

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.communicate()
            self.process = None

    def emit(self, *payloads: object, shares_aggregate: bool = True) -> None:
        with closing(sqlite3.connect(self.directory / "app.db", timeout=LIMIT)) as db, outlog.transaction(db):
            for number, payload in enumerate(payloads):
                outlog.emit(db, "order", 1 if shares_aggregate else number, "OrderPlaced", payload)


@pytest.fixture
def service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Service]:
    monkeypatch.chdir(tmp_path)  # workers find the token there
    monkeypatch.setenv("PYTHONPATH", str(Path(outlog.__file__).parent.parent))  # for those in a subprocess
    running = Service(tmp_path)
    yield running
    running.kill()
