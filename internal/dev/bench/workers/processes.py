"""A Python worker with child processes, for compare.py: processes.py QUEUE MILLISECONDS JOBS PROCESSES.

It prints the monotonic clock in the job that ends the first fifth, by when all children run, and in the last.
"""

import importlib
import sys
import time

queue = sys.argv[1]
milliseconds, jobs, processes = map(int, sys.argv[2:])


def job(number: int) -> None:
    if milliseconds:
        time.sleep(milliseconds / 1000)
    if number in (jobs // 5, jobs - 1):
        print(time.monotonic(), flush=True)


if queue == "huey":
    huey = importlib.import_module("huey").SqliteHuey(filename="huey.db", results=False, timeout=30)
    enqueue = huey.task()(job)
    for number in range(jobs):
        enqueue(number)
    huey.storage.close()  # a connection must not cross the fork
    huey.create_consumer(workers=processes, worker_type="process", periodic=False).run()
else:
    import outlog

    outlog.work("jobs", lambda event: job(event.payload["n"]), processes=processes)
