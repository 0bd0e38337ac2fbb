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
def outbox_headers() -> bool:
    """Override this fixture to return True if the helper's table needs the column headers, as for delayed events."""
    return False


@pytest.fixture
def outbox(tmp_path_factory: pytest.TempPathFactory, outbox_database: Path | str, outbox_headers: bool) -> Iterator[Outbox]:
    """Delivers the events of one test with a real outlog."""
    with Outbox(tmp_path_factory.mktemp("outlog"), outbox_database, headers=outbox_headers) as helper:
        yield helper
