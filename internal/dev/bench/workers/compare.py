"""Compares outlog's Python and Node workers with Huey and plainjob, which also use SQLite. run.sh prepares its environment."""

import argparse
import json
import os
import re
import signal
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).absolute().parent
COMMANDS = {"Python": [sys.executable, "-B", str(HERE / "worker.py")], "Node": ["node", str(HERE / "worker.mjs")]}
PEERS = {"Python": "huey", "Node": "plainjob"}
INSERT = "INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('job', ?, 'Job', ?)"
LATENCY_JOBS = 200
PROCESSES = 4
JOBS_BY_MILLISECONDS = {0: 6000, 2: 4000, 20: 600}  # for the workers with processes
HUEY_JOBS = 1000  # Huey sorts its whole backlog for each job, so a short one is its best case.


class Case(NamedTuple):
    label: str
    work: str  # nothing, write, or a time to wait such as 2ms
    concurrency: int
    jobs: int
    has_one_aggregate: bool = False
    has_replica: bool = False
    huey_jobs: int = HUEY_JOBS


CASES = [
    Case("does nothing", "nothing", 1, 10_000),
    Case("does nothing, long backlog", "nothing", 1, 10_000, huey_jobs=10_000),
    Case("writes a row", "write", 1, 4000),
    Case("waits 2 ms", "2ms", 1, 800),
    Case("waits 2 ms", "2ms", 16, 8000),
    Case("waits 20 ms", "20ms", 100, 10_000),
    Case("does nothing, one aggregate", "nothing", 1, 10_000, has_one_aggregate=True),
    Case("does nothing, with a replica", "nothing", 1, 10_000, has_replica=True),
]


class Rate(NamedTuple):
    jobs_per_second: float
    worker_micros: float  # processor time for each job
    service_micros: float
    early_mebibytes: float  # the worker's resident memory after a tenth of the jobs
    final_mebibytes: float


@contextmanager
def started(command: list[str], folder: str, url: str = "") -> Iterator[subprocess.Popen[str]]:
    with open(Path(folder) / "stderr", "a") as errors:
        environment = os.environ | {"OUTLOG_URL": url}
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=errors, text=True, process_group=0)
    with process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # Huey's children would outlive it


def read_line(process: subprocess.Popen[str], folder: str) -> str:
    assert process.stdout
    if line := process.stdout.readline():
        return str(line)
    sys.exit((Path(folder) / "stderr").read_text())


def processor_seconds(process: subprocess.Popen[str]) -> float:
    user, system = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")")[-1].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def resident_mebibytes(process: subprocess.Popen[str]) -> float:
    return int(Path(f"/proc/{process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def family_mebibytes(pid: int) -> float:
    """Return the memory of a process and its descendants. A shared page counts in equal parts for its users."""
    children = [int(child) for path in Path(f"/proc/{pid}/task").glob("*/children") for child in path.read_text().split()]
    [kibibytes] = re.findall(r"^Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)
    return int(kibibytes) / 1024 + sum(map(family_mebibytes, children))


def create_database(folder: str) -> sqlite3.Connection:
    db = sqlite3.connect(Path(folder) / "app.db", timeout=30)
    db.executescript("PRAGMA journal_mode = wal; CREATE TABLE effects (n);" + subprocess.check_output(["outlog", "init"], text=True))
    return db


@contextmanager
def service(folder: str, case: Case, backlog: int) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Yield `outlog run` and its address, once it has imported the backlog."""
    (Path(folder) / "replica").mkdir(exist_ok=True)
    replica = f"replica: file://{folder}/replica\n" if case.has_replica else ""
    (Path(folder) / "outlog.yaml").write_text("database: app.db\ndeliver: { jobs: { pull: true } }\n" + replica)

    with started(["outlog", "run", "--from", "beginning", "--http", "127.0.0.1:0"], folder) as process:
        url = "http://" + json.loads(read_line(process, folder))["http"]
        with closing(sqlite3.connect(Path(folder) / "app.db.outlog" / "outlog.db", timeout=30)) as log:
            while log.execute("SELECT coalesce(max(position), 0) FROM outbox").fetchall()[0][0] < backlog:
                time.sleep(0.1)
        yield process, url


def prepare(stack: ExitStack, queue: str, case: Case) -> tuple[str, subprocess.Popen[str] | None, str]:
    """Return a folder for a worker. For outlog, also return the service that has the backlog, and its address."""
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    db = stack.enter_context(closing(create_database(folder)))
    if queue != "outlog":
        return folder, None, ""

    with db:
        db.executemany(INSERT, ((0 if case.has_one_aggregate else n, json.dumps({"n": n})) for n in range(case.jobs)))
    return folder, *stack.enter_context(service(folder, case, case.jobs))


def measure_rate(language: str, queue: str, case: Case) -> Rate:
    """Time a backlog from its first job to its last."""
    with ExitStack() as stack:
        folder, outlog, url = prepare(stack, queue, case)
        worker = stack.enter_context(started([*COMMANDS[language], queue, case.work, str(case.jobs), str(case.concurrency)], folder, url))

        def await_milestone() -> tuple[float, float, float, float]:
            at = float(read_line(worker, folder))
            return at, processor_seconds(worker), processor_seconds(outlog) if outlog else 0, resident_mebibytes(worker)

        first, early, last = await_milestone(), await_milestone(), await_milestone()
    seconds, in_worker, in_service, _ = (end - start for start, end in zip(first, last, strict=True))
    return Rate(case.jobs / seconds, in_worker / case.jobs * 1e6, in_service / case.jobs * 1e6, early[-1], last[-1])


def measure_processes(queue: str, milliseconds: int, jobs: int) -> tuple[float, float]:
    """Return the jobs a second of a worker with processes, and its MiB."""
    command = [sys.executable, "-B", str(HERE / "processes.py"), queue, str(milliseconds), str(jobs), str(PROCESSES)]
    with ExitStack() as stack:
        folder, _, url = prepare(stack, queue, Case("", "", PROCESSES, jobs))
        worker = stack.enter_context(started(command, folder, url))
        first, last = float(read_line(worker, folder)), float(read_line(worker, folder))
        return (jobs - jobs // 5) / (last - first), family_mebibytes(worker.pid)


def measure_latency(language: str, has_replica: bool) -> list[float]:
    """Return the milliseconds from the end of each commit to its handler, for an idle worker."""
    case = Case("", "clock", 1, LATENCY_JOBS // 10 if has_replica else LATENCY_JOBS, has_replica=has_replica)
    delays = []
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(create_database(folder)) as db,
        service(folder, case, backlog=0) as (_, url),
        started([*COMMANDS[language], "outlog", case.work, "0", "1"], folder, url) as worker,
    ):
        for n in range(case.jobs + 1):
            with db:
                db.execute(INSERT, (n, json.dumps({"n": n})))
            committed_at = time.monotonic()
            delays.append((float(read_line(worker, folder)) - committed_at) * 1000)
            time.sleep(0.02)
    return delays[1:]  # the first job has waited for the worker's start


def print_rates(rounds: int, only: str) -> None:
    print("| | a job | at once | outlog | Huey or plainjob | ratio | µs in the worker | µs in outlog |\n" + "|---" * 8 + "|")
    for language, peer in PEERS.items():
        for case in CASES:
            row = f"| {language} | {case.label} | {case.concurrency} |"
            if not re.search(only, row):
                continue

            peer_case = case._replace(jobs=min(case.jobs, case.huey_jobs)) if peer == "huey" else case
            pairs = [(measure_rate(language, "outlog", case), measure_rate(language, peer, peer_case)) for _ in range(rounds)]
            own = Rate(*map(statistics.median, zip(*(own for own, _ in pairs), strict=True)))
            other = statistics.median(other.jobs_per_second for _, other in pairs)
            print(
                f"{row} {own.jobs_per_second:,.0f} | {other:,.0f} | {own.jobs_per_second / other:.2f} |",
                f"{own.worker_micros:,.0f} | {own.service_micros:,.0f} |",
                flush=True,
            )


def print_processes(rounds: int) -> None:
    print(f"\n| a job in {PROCESSES} processes waits | outlog | Huey | ratio | MiB of outlog's worker | MiB of Huey |\n" + "|---" * 6 + "|")
    for milliseconds, jobs in JOBS_BY_MILLISECONDS.items():
        huey_jobs = min(jobs, HUEY_JOBS)
        results = [(*measure_processes("outlog", milliseconds, jobs), *measure_processes("huey", milliseconds, huey_jobs)) for _ in range(rounds)]
        own, own_memory, other, other_memory = map(statistics.median, zip(*results, strict=True))
        print(f"| {milliseconds} ms | {own:,.0f} | {other:,.0f} | {own / other:.2f} | {own_memory:.0f} | {other_memory:.0f} |", flush=True)


def print_latencies() -> None:
    print("\n| ms from commit to handler | median | 95th percentile |\n|---|---|---|")
    for language in PEERS:
        for has_replica in (False, True):
            delays = measure_latency(language, has_replica)
            label = f"{language}, with a replica" if has_replica else language
            print(f"| {label} | {statistics.median(delays):.1f} | {statistics.quantiles(delays, n=20)[-1]:.1f} |", flush=True)


def print_memory(jobs: int) -> None:
    print(f"| MiB of a worker with 100 slots | after {jobs // 10:,} jobs | after {jobs:,} |\n|---|---|---|")
    for language in PEERS:
        rate = measure_rate(language, "outlog", Case("", "0ms", 100, jobs))
        print(f"| {language} | {rate.early_mebibytes:.0f} | {rate.final_mebibytes:.0f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="", metavar="REGEX", help="measure only these rows of the first table")
    parser.add_argument("--memory", type=int, metavar="JOBS", help="measure only a worker's memory over so many jobs")
    parser.add_argument("--processes", action="store_true", help="measure only the Python workers with processes")
    arguments = parser.parse_args()

    if arguments.memory:
        print_memory(arguments.memory)
        return
    if arguments.processes:
        print_processes(arguments.rounds)
        return
    print_rates(arguments.rounds, arguments.only)
    if not arguments.only:
        print_processes(arguments.rounds)
        print_latencies()


if __name__ == "__main__":
    main()
