"""A worker that runs its jobs in child processes."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from conftest import LIMIT, Service

import outlog
from outlog._program import _find_code

PRELUDE = """import ctypes, os, subprocess, sys, time, outlog
outlog._limit.END_SECONDS = outlog._processes.END_SECONDS = 0.5
def note(*words):
    with open(os.environ["NOTES"], "a") as notes:
        notes.write(" ".join(map(str, words)) + "\\n")
"""


class Worker:
    """A program in which note(...) appends a line to a file."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._notes = service.directory / "notes"
        self._notes.touch()
        self.process: subprocess.Popen[str]

    def start(self, code: str, script: str = "worker.py") -> None:
        Path(script).write_text(PRELUDE + code)
        environment = os.environ | {"OUTLOG_URL": self._service.url, "NOTES": str(self._notes)}
        environment["OUTLOG_DIR"] = str(self._service.directory / "app.db.outlog")
        pipes: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        self.process = subprocess.Popen([sys.executable, script], env=environment, text=True, **pipes)

    def notes(self, count: int) -> list[list[str]]:
        """Wait for so many lines, and return the words of each."""
        wait_until(lambda: len(self._notes.read_text().splitlines()) >= count or self.process.poll() is not None)
        return [line.split() for line in self._notes.read_text().splitlines()]

    def stop(self) -> tuple[str, str]:
        self.process.terminate()
        output = self.process.communicate(timeout=LIMIT)
        assert self.process.returncode == 0, output
        return output


@pytest.fixture
def worker(service: Service) -> Iterator[Worker]:
    program = Worker(service)
    yield program
    program.process.kill()
    program.process.communicate()


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def is_running(pid: str) -> bool:
    state = subprocess.run(["ps", "-o", "stat=", "-p", pid], capture_output=True, text=True).stdout.strip()
    return bool(state) and not state.startswith("Z")


def test_jobs_run_at_once_and_the_code_after_work_runs_once(service: Service, worker: Worker) -> None:
    service.start("deliver: { jobs: { pull: true } }\n")
    service.emit(1, 2, shares_aggregate=False)
    worker.start("""
def job(event):
    note(os.getpid(), os.environ["OUTLOG_PARENT"].split()[0])
    while len(open(os.environ["NOTES"]).readlines()) < 2:
        time.sleep(0.01)
outlog.work("jobs", job, processes=2)
print("returned")""")

    (first, parent), (second, _) = worker.notes(2)

    assert worker.stop() == ("returned\n", "")
    assert first != second and parent == str(worker.process.pid)
    assert not is_running(first) and not is_running(second)


@pytest.mark.parametrize(
    ("ending", "error"),
    [
        ("os.kill(os.getpid(), 9)", "was killed by signal 9"),
        ("sys.exit(3)", "SystemExit: 3"),
        ("time.sleep(120)", "did not finish within"),
        ("__import__('sqlite3').connect('').execute('WITH c AS (SELECT 1 UNION ALL SELECT 1 FROM c) SELECT count(*) FROM c')", "did not finish"),
    ],
)
def test_nothing_of_a_failed_job_overlaps_its_retry(service: Service, worker: Worker, ending: str, error: str) -> None:
    service.start("deliver: { jobs: { pull: true, timeout: 1s, backoff: 1ms } }\n")
    service.emit("job")
    worker.start(f"""
def job(event):
    if event.attempt > 1:
        return note(event.attempt)
    note(os.getpid(), subprocess.Popen(["sleep", "120"]).pid)
    {ending}
outlog.work("jobs", job, processes=1, lease=3600)""")

    pids, [attempt] = worker.notes(2)

    assert attempt == "2"
    assert not any(map(is_running, pids))
    assert error in service.command("explain", "order/1", "--json")


def test_a_job_is_handed_back_with_its_output(service: Service, worker: Worker) -> None:
    service.start("deliver: { jobs: { pull: true, attempts: 1 } }\n")
    service.emit("job")
    code = """
outlog._limit.END_SECONDS = outlog._processes.END_SECONDS = 120
def job(event):
    try:
        note(event.attempt)
        time.sleep(120)
    finally:
        __import__("atexit").register(print, event.last_attempt)
outlog.work("jobs", job, processes=1, grace=0)"""

    for starts in (1, 2):
        worker.start(code)
        assert worker.notes(starts) == [["1"]] * starts
        assert worker.stop()[0] == "False\n"


def test_the_children_die_with_their_parent(service: Service, worker: Worker) -> None:
    service.start("deliver: { jobs: { pull: true } }\n")
    service.emit("job")
    worker.start("""
def job(event):
    note(os.getpid(), subprocess.Popen(["sleep", "600"]).pid)
    (ctypes.PyDLL(None) if sys.platform == "linux" else time).sleep(600)
outlog.work("jobs", job, processes=1)""")
    [pids] = worker.notes(1)

    worker.process.send_signal(signal.SIGKILL)

    wait_until(lambda: not any(map(is_running, pids)))


def test_a_new_child_has_the_release_of_its_parent(service: Service, worker: Worker) -> None:
    service.start("deliver: { jobs: { pull: true, backoff: 1ms } }\n")
    service.emit("job")
    for release in ("old", "new"):
        Path(release).mkdir()
    Path("new/worker.py").write_text("raise SystemExit('the other release')")
    Path("current").symlink_to("old")

    worker.start(
        """
started_with = os.getcwd(), os.environ.get("SETTING", "unset")
os.environ["SETTING"] = "changed"
os.chdir("/")
def job(event):
    if event.attempt == 1:
        link = started_with[0] + "/current"
        os.remove(link), os.symlink("new", link), os._exit(1)
    note(started_with[1], os.path.exists(started_with[0] + "/outlog.yaml"))
outlog.work("jobs", job, processes=1)""",
        script="current/worker.py",
    )

    assert worker.notes(1) == [["unset", "True"]]


def test_a_failed_start_ends_the_worker_only_until_a_child_has_been_ready(service: Service, worker: Worker) -> None:
    service.start("deliver: { jobs: { pull: true, backoff: 1ms } }\n")
    service.emit("job")
    code = """
if "OUTLOG_PARENT" in os.environ and os.path.exists("down"):
    os.remove("down"), sys.exit(1)
def job(event):
    if event.attempt == 1:
        open("down", "w").close(), os._exit(1)
    note(event.attempt)
outlog.work("jobs", job, processes=1)"""

    Path("down").touch()
    worker.start(code)
    assert "exited with status 1 before it called work" in worker.process.communicate(timeout=LIMIT)[1]
    assert worker.process.returncode == 1

    worker.start(code)
    assert worker.notes(1) == [["2"]]
    assert "trying again in 1 s" in worker.stop()[1]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("python worker.py -c", (1, "script")),
        ("python -uB -X dev -Wignore:camel worker.py", (5, "script")),
        ("python -um shop.worker", (1, "module")),
        ("python -W error -c pass", (3, "command")),
        ("python -i", (2, "")),
        ("python - worker.py", (1, "")),
    ],
)
def test_the_program_is_found_behind_the_options(command: str, expected: tuple[int, str]) -> None:
    assert _find_code(command.split()) == expected


@pytest.mark.parametrize("options", [{"processes": 0}, {"processes": True}, {"processes": 2, "concurrency": 2}])
def test_invalid_processes_are_refused(options: dict[str, Any]) -> None:
    async def handler(_: outlog.Event) -> None:
        pass

    with pytest.raises(ValueError, match="processes"):
        outlog.work("jobs", handler, **options)
