"""In each style, an acknowledged event has its effect, or the user was told."""

import asyncio
import threading

import pytest
from conftest import LIMIT, Service
from styles import STYLES, Shop

import outlog
from outlog.testing import Outbox
from outlog.worker import Handler

SETTINGS = "deliver: { shipping: { pull: true, attempts: 2, backoff: 1ms, on_dead: skip } }\n"


def run_helper(service: Service, handler: Handler) -> str:
    """Deliver the service's event, and return the error of its last attempt."""
    with Outbox(database=service.directory / "app.db") as outbox:
        try:
            outbox.deliver(handler, attempts=2)
        except Exception as error:
            return str(error)
    return ""


def run_worker(service: Service, handler: Handler, is_async: bool) -> str:
    """Do the same as run_helper, with a worker."""
    service.emit("stop")
    service.start(SETTINGS)
    stop = threading.Event()

    def handle(event: outlog.Event) -> object:
        if event.payload != "stop":
            return handler(event)
        stop.set()
        return None

    async def work_until_stop() -> None:
        worker = asyncio.create_task(outlog.work_async("shipping", handle, url=service.url))
        assert await asyncio.to_thread(stop.wait, LIMIT)
        worker.cancel()
        await asyncio.wait([worker])

    if is_async:
        asyncio.run(work_until_stop())
    else:
        outlog.work("shipping", handle, url=service.url, stop=stop)
    return service.command("deliveries", "--state", "dead", "--json")


@pytest.mark.parametrize("runner", ["deliver", "work", "work_async"])
@pytest.mark.parametrize("name", STYLES)
def test_style(service: Service, caplog: pytest.LogCaptureFixture, name: str, runner: str) -> None:
    style = STYLES[name]
    shop = Shop(service.directory / "app.db")
    service.emit("order")

    def handler(event: outlog.Event) -> object:
        return style.handler(shop, event)

    error = run_helper(service, handler) if runner == "deliver" else run_worker(service, handler, runner == "work_async")

    reports = "\n".join(record.getMessage() for record in caplog.records if record.name == "outlog" and not record.exc_info)
    assert style.fails in error if style.fails else error == ""
    assert style.reports in reports if style.reports else reports == ""
    assert shop.shipped() == style.shipped
