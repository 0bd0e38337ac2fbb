"""A worker finds the token that the project's outlog has generated."""

import json
import os
import threading
from pathlib import Path

import pytest
from conftest import Service

import outlog
from outlog._token import generated_token

TOKEN = "A" * 26
ADDRESS = "127.0.0.1:7117"


def write_data_directory(directory: Path, token: str = TOKEN, address: str = ADDRESS) -> None:
    directory.mkdir(parents=True)
    (directory / "outlog.db.owner").write_text(json.dumps({"http": address}))
    (directory / "outlog.db.token").write_text(token + "\n")


@pytest.mark.parametrize("working_directory", [".", "jobs", "src/shop/jobs"])
@pytest.mark.parametrize("data_directory", ["app.db.outlog", "data/app.db.outlog", "state"])
def test_found_in_the_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, working_directory: str, data_directory: str) -> None:
    (tmp_path / "outlog.yaml").touch()
    write_data_directory(tmp_path / data_directory)
    (tmp_path / working_directory).mkdir(parents=True, exist_ok=True)
    monkeypatch.chdir(tmp_path / working_directory)

    assert generated_token("localhost:7117") == TOKEN
    assert generated_token("127.0.0.1:7118") is None, "another server must not get the token"


def test_killed_outlog_on_the_same_port_is_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_data_directory(tmp_path / "app.db.outlog")
    write_data_directory(tmp_path / "old.db.outlog", token="Z" * 26)
    os.utime(tmp_path / "old.db.outlog" / "outlog.db.owner", (0, 0))
    monkeypatch.chdir(tmp_path)

    assert generated_token(ADDRESS) == TOKEN


def test_worker_waits_for_the_token(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    service.start("deliver:\n  jobs: { pull: true }\n")
    service.emit("first")
    token_file = service.directory / "app.db.outlog" / "outlog.db.token"
    hidden = token_file.rename(service.directory / "hidden")
    warnings: list[str] = []

    def reveal_token(message: str, *arguments: object) -> None:
        warnings.append(message % arguments)
        hidden.rename(token_file)

    monkeypatch.setattr("outlog._queue._log.warning", reveal_token)
    stop = threading.Event()

    outlog.work("jobs", lambda event: stop.set(), url=service.url, stop=stop)

    (warning,) = warnings
    assert "outlog.db.token" in warning


def test_found_where_the_header_says(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_data_directory(tmp_path / "project/var/große daten/state")
    write_data_directory(tmp_path / "other/var/state", token="Z" * 26)
    (tmp_path / "project/outlog.yaml").touch()
    monkeypatch.chdir(tmp_path / "project")
    hint = "var/gro%C3%9Fe%20daten/state/outlog.db.token"

    assert generated_token(ADDRESS, hint) == TOKEN
    assert generated_token("127.0.0.1:7118", hint) is None, "another server must not get the token"
    assert generated_token(ADDRESS, "../other/var/state/outlog.db.token") is None
    assert generated_token(ADDRESS, str(tmp_path / "other/var/state/outlog.db.token")) is None
