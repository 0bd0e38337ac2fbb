"""A worker for TestWorkerLives: worker.py TARGET STYLE. Each payload says what its job does."""

import asyncio
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import outlog

target, style = sys.argv[1:]
STEP_SECONDS = 0.02
ERRORS = {"fail": KeyError(), "later": outlog.RetryAfter(0.05), "limit": outlog.RateLimited(), "outage": outlog.Outage()}


def steps(event: outlog.Event) -> Iterator[None]:
    """Leave a trace of each step, and of the job's success."""
    trace = Path(event.payload["trace"])
    for _ in range(event.payload["steps"]):
        with trace.open("a") as file:
            file.write(".")
        yield

    if error := ERRORS.get(event.payload["outcome"]):
        raise error
    trace.with_suffix(".done").touch()


def job(event: outlog.Event) -> None:
    for _ in steps(event):
        time.sleep(STEP_SECONDS)


async def async_job(event: outlog.Event) -> None:
    for _ in steps(event):
        await asyncio.sleep(STEP_SECONDS)


if style == "tasks":
    outlog.work(target, async_job, lease=2, grace=0.1, concurrency=3)
else:
    outlog.work(target, job, lease=2, grace=0.1, processes=2 if style == "processes" else None)
