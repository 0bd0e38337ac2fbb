"""Runs in the FastAPI project of examples/tutorials/fastapi.md."""

import asyncio

import pytest
from fastapi.testclient import TestClient
from main import app
from sqlalchemy.ext.asyncio import create_async_engine

import outlog


def test_an_application_on_another_file_is_reported(outbox, monkeypatch, tmp_path):
    monkeypatch.setenv("DATABASE", str(tmp_path / "other.db"))
    with TestClient(app) as client:
        client.post("/orders", params={"total": "120.50"})
        with pytest.raises(RuntimeError, match="emit wrote to .*other.db"):
            outbox.send("shipping", client)


def test_emit_needs_run_sync_and_a_transaction(outbox):
    async def main():
        engine = create_async_engine(f"sqlite+aiosqlite:///{outbox.database}")
        async with engine.connect() as connection:
            with pytest.raises(TypeError, match="run_sync"):
                outlog.emit(connection, "order", 1, "OrderPlaced", {})
            await connection.run_sync(outlog.emit, "order", 1, "RolledBack", {})
        async with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
            with pytest.raises(RuntimeError, match="there is no transaction"):
                await connection.run_sync(outlog.emit, "order", 1, "OrderPlaced", {})
        await engine.dispose()

    asyncio.run(main())
    assert outbox.deliver() == []
