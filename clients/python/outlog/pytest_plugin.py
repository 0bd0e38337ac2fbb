"""The pytest fixtures. pytest finds them when the wheel is installed."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from .testing import Outbox


@pytest.fixture
def outbox_database(tmp_path: Path) -> Path:
    """The SQLite file for the fixture outbox. Override this fixture to use your application's test database."""
    return tmp_path / "app.db"


@pytest.fixture
def outbox(tmp_path_factory: pytest.TempPathFactory, outbox_database: Path | str) -> Iterator[Outbox]:
    """Delivers the events of one test with a real outlog."""
    with Outbox(tmp_path_factory.mktemp("outlog"), outbox_database) as helper:
        yield helper
