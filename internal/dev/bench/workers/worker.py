"""One Python worker for compare.py: worker.py QUEUE WORK JOBS CONCURRENCY.

It prints the monotonic clock after its first job, a tenth of them and the last. With the work "clock", it does so in each job.
"""

import asyncio
import importlib
import itertools
import sqlite3
import sys
import time
from collections.abc import Callable

import outlog

queue, work, jobs, concurrency = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
wait = int(work.removesuffix("ms")) / 1000 if work.endswith("ms") else 0
finished = itertools.count(1)

db = sqlite3.connect("app.db", timeout=30, check_same_thread=False)  # only a worker with one slot writes
db.execute("PRAGMA synchronous = normal")


def count() -> None:
    if next(finished) in (1, jobs // 10, jobs) or work == "clock":
        print(time.monotonic(), flush=True)


def job(number: int, is_new: Callable[[], bool]) -> None:
    if work == "write":
        with db:
            if is_new():
                db.execute("INSERT INTO effects VALUES (?)", (number,))
    if wait:
        time.sleep(wait)
    count()


async def async_job(_: outlog.Event) -> None:
    await asyncio.sleep(wait)
    count()


def record(number: int) -> bool:
    """Store a record against repeats, as once does."""
    return db.execute("INSERT OR IGNORE INTO seen VALUES ('jobs', ?, CURRENT_TIMESTAMP)", (f"{number:026}",)).rowcount == 1


def huey_job(number: int) -> None:
    job(number, lambda: record(number))


if queue == "huey":
    db.execute("CREATE TABLE seen (handler, event_id, seen_at, PRIMARY KEY (handler, event_id)) WITHOUT ROWID")
    huey = importlib.import_module("huey").SqliteHuey(filename="huey.db", results=False, timeout=30)
    enqueue = huey.task()(huey_job)
    for number in range(jobs):
        enqueue(number)
    huey.create_consumer(workers=concurrency, periodic=False).run()
elif concurrency > 1:
    outlog.work("jobs", async_job, concurrency=concurrency)
else:
    outlog.work("jobs", lambda event: job(event.payload["n"], lambda: outlog.once(db, event, "jobs")))
