"""Uses every part of `outlog run` once, as an application and its operator would.

    python tour.py mqtt://127.0.0.1:1883 [EMULATOR...] /path/to/outlog

The Python that runs this script is the application, so it must be built for the same operating
system as outlog. The first argument is a broker that accepts anonymous clients.
"""

import http.server
import json
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

BROKER, *OUTLOG = sys.argv[1:]
LIMIT = 120  # seconds; it guards against a hang only
received: dict[str, list[Any]] = {}  # the documents, by the webhook's path
refused: set[str] = set()  # paths
services: list[subprocess.Popen[bytes]] = []


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        document = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        accepted = self.path[1:] not in refused
        if accepted:
            received.setdefault(self.path[1:], []).append(document)
        self.send_response(204 if accepted else 422)
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass


receiver = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
HOOK = f"http://127.0.0.1:{receiver.server_port}"


def payloads(path: str) -> list[Any]:
    return [document["payload"] for document in received.get(path, [])]


def until(what: str, condition: Callable[[], object], pause: float = 0.05) -> None:
    deadline = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < deadline, f"still waiting until {what}"
        time.sleep(pause)


def outlog(*args: str, status: int = 0) -> str:
    """Runs a command, and returns its stdout, or its stderr if it is meant to fail."""
    done = subprocess.run([*OUTLOG, *args], capture_output=True, encoding="utf-8", timeout=LIMIT, check=False)
    assert done.returncode == status, done
    return done.stderr if status else done.stdout


def configure(**settings: Any) -> None:
    Path("outlog.yaml").write_text(json.dumps({"http": "127.0.0.1:0", **settings}))


def start(*args: str) -> str:
    """Starts a service, and returns its URL once it is ready."""
    with open("outlog.log", "ab") as log:
        services.append(service := subprocess.Popen([*OUTLOG, "run", *args], stdout=subprocess.PIPE, stderr=log))
    assert service.stdout
    return f"http://{json.loads(service.stdout.readline())['http']}"


def kill() -> None:
    while services:
        service = services.pop()
        service.kill()
        service.communicate()


def arrives(path: str, payload: object) -> None:
    until(f"{payload} arrives at {path}", lambda: payload in payloads(path), 0.005)


def post(url: str, body: object = None) -> Any:
    token = Path("app.db.outlog/outlog.db.token").read_text().strip()
    request = urllib.request.Request(url, json.dumps(body or {}).encode(), {"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, timeout=LIMIT) as response:
        return json.loads(response.read() or "null")


def application(name: str = "app.db", journal: str = "wal") -> sqlite3.Connection:
    db = sqlite3.connect(name, timeout=LIMIT, isolation_level=None)
    db.executescript(f"""PRAGMA journal_mode = {journal}; PRAGMA synchronous = normal;
        CREATE TABLE IF NOT EXISTS outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, aggregate_type TEXT, aggregate_id TEXT,
            type TEXT, payload TEXT, event_id TEXT DEFAULT (lower(hex(randomblob(16)))))""")
    return db


def emit(db: sqlite3.Connection, payload: object, seconds: float = 0) -> None:
    db.execute("BEGIN IMMEDIATE")
    db.execute("INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'Placed', ?)", [json.dumps(payload)])
    time.sleep(seconds)
    db.execute("COMMIT")


def rows(db: sqlite3.Connection) -> int:
    return int(db.execute("SELECT count(*) FROM outbox").fetchall()[0][0])


def journals() -> None:
    """Events arrive in every journal mode, and their rows are removed."""
    files = {mode: application(f"{mode}.db", mode) for mode in ("wal", "delete", "truncate", "persist", "memory", "off")}
    prefix = f"\\\\?\\{os.getcwd()}\\" if os.name == "nt" else ""  # the form for long paths
    configure(database=[f"{prefix}{mode}.db" for mode in files], dir="data", deliver={"crm": {"webhook": f"{HOOK}/journals"}})
    start()
    for mode, db in files.items():
        emit(db, mode)
    until("each file's event arrives", lambda: sorted(payloads("journals")) == sorted(files))
    journaled = [files[mode] for mode in ("wal", "delete", "truncate", "persist")]
    for db in journaled:
        emit(db, "slow", 2)  # outlog must see the lock of the latest commit
    until("only the newest rows stay", lambda: all(rows(db) == 1 for db in journaled), 0.5)
    for db in files.values():
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        db.close()


def own_file() -> None:
    """The application closes, deletes and replaces its file, and a second outlog is refused."""
    application().close()
    configure(database="app.db", deliver={"crm": {"webhook": f"{HOOK}/own"}})
    start()
    closes = []
    for n in range(5):
        emit(db := application(), n)
        arrives("own", n)
        time.sleep(0.5)
        began = time.monotonic()
        db.close()
        closes.append(time.monotonic() - began)
    assert sorted(closes)[2] < 0.7, f"closing the file took {closes} s"
    assert "another outlog" in outlog("run", "--dir", "other", "--from", "now", status=1)
    for change in "deleted", "replaced":
        emit(db := application("next.db"), change)
        db.close()
        for last_try in False, False, True:
            time.sleep(3)  # until outlog is idle
            try:
                if change == "deleted":
                    Path("app.db").unlink(missing_ok=True)
                os.replace("next.db", "app.db")
                break
            except PermissionError:  # on Windows, in the moment in which outlog polls the file
                assert not last_try, f"the file cannot be {change}"
        arrives("own", change)
    assert "another outlog" in outlog("run", "--dir", "other", "--from", "now", status=1)


def targets() -> None:
    """Each kind of target gets the event, a lease survives a kill, and a timeout ends a command's children."""
    Path("save.py").write_text("import sys; assert sys.argv[1:] == ['a b', 'x&y']; open('saved', 'w').write(sys.stdin.read())")
    Path("save.cmd").write_text(f'@"{sys.executable}" save.py %*')
    save = [".\\save.cmd"] if os.name == "nt" else [sys.executable, "save.py"]
    Path("child.py").write_text("import time\nfor _ in range(600): open('beats', 'a').write('.'); time.sleep(0.1)")
    Path("slow.py").write_text("import subprocess, sys; subprocess.run([sys.executable, 'child.py'])")
    configure(database="app.db", deliver={
        "crm": {"webhook": f"{HOOK}/targets"},
        "save": {"command": [*save, "a b", "x&y"]},
        "slow": {"command": [sys.executable, "slow.py"], "timeout": "10s", "attempts": 1},
        "jobs": {"pull": True},
        "cloud": {"mqtt": BROKER},
    })
    db = application()
    url = start()
    emit(db, "héllo")
    arrives("targets", "héllo")
    (leased,) = post(f"{url}/pull/jobs?lease=10m&wait=1m")["events"]
    until("the slow command has timed out", lambda: "slow" in outlog("deliveries", "--state", "dead"), 1)
    beats = os.path.getsize("beats")
    time.sleep(1)
    assert os.path.getsize("beats") == beats, "the command's child still runs"
    assert json.loads(Path("saved").read_text(errors="replace"))["event_id"] == leased["event_id"]
    kill()
    url = start()
    assert post(f"{url}/pull/jobs?wait=1s")["events"] == []
    post(f"{url}/pull/jobs/ack", {"receipts": [leased["receipt"]]})
    done = {"cloud": "applied", "crm": "applied", "jobs": "applied", "save": "applied", "slow": "parked"}
    until("all are done", lambda: {c["name"]: c["state"] for c in json.loads(outlog("explain", "1", "--json"))["consumers"]} == done, 1)
    db.close()


def capture() -> None:
    """Changes of a table become events."""
    db = application()
    db.executescript("CREATE TABLE tasks (id INTEGER PRIMARY KEY, title TEXT); INSERT INTO tasks VALUES (1, 'old')")
    configure(database="app.db", capture={"tasks": {"columns": "all", "existing": "send"}}, deliver={"crm": {"webhook": f"{HOOK}/capture"}})
    start()
    for statement in "SELECT 1", "INSERT INTO tasks VALUES (2, 'new')", "UPDATE tasks SET title = 'done' WHERE id = 2", "DELETE FROM tasks WHERE id = 2":
        db.execute(statement).fetchall()
        until(f"{statement} makes an event", lambda: len(payloads("capture")) == db.total_changes)
    assert [document["type"].split(".")[1] for document in received["capture"][1:]] == ["created", "updated", "deleted"]
    db.close()


def steering() -> None:
    """An operator pauses, retries, reloads, makes a backup, archives, and restores."""
    db, crm = application(), {"webhook": f"{HOOK}/steer", "attempts": 1}
    configure(database="app.db", deliver={"crm": crm})
    start()
    outlog("pause", "crm")
    time.sleep(2)  # the service notices within a second
    emit(db, 1)
    refused.add("steer")
    outlog("resume", "crm")
    until("the event is dead", lambda: "crm" in outlog("deliveries", "--state", "dead"), 1)
    refused.clear()
    outlog("retry", "--all")
    until("it is retried", lambda: payloads("steer") == [1])
    configure(database="app.db", deliver={"crm": crm}, retention="9d")
    assert "restart" in outlog("reload", status=1)
    Path("outlog.yaml").write_text('database: "C:\\new\\app.db"')
    assert "single quotes" in outlog("reload", status=1)
    configure(database="app.db", deliver={"crm": crm, "audit": {"webhook": f"{HOOK}/audit"}})
    assert "added: audit" in outlog("reload")
    emit(db, 2)
    until("both targets have the next event", lambda: payloads("audit") == [2] and payloads("steer") == [1, 2])
    secret = outlog("secret", "crm")
    outlog("backup", "copy")
    outlog("prune", "--through", "1", "--archive", "archive")
    assert any(path.is_file() for path in Path("archive").rglob("*"))
    kill()
    assert "not running" in outlog("reload", status=1)
    shutil.rmtree("app.db.outlog")
    outlog("restore", "copy", "--yes", "--app", "keep")
    emit(db, 3)
    outlog("run", "--once")
    assert payloads("steer")[-1] == 3 and outlog("secret", "crm") == secret
    db.close()


def backups() -> None:
    """Backups are made during writes, and bring back both kinds of file, on this machine and on a new one."""
    def finished() -> set[Path]:
        return set(Path("copies").glob("2*"))

    files = {mode: application(f"{mode}.db", mode) for mode in ("wal", "delete")}
    os.mkdir("copies")
    configure(database=["wal.db", "delete.db"], dir="data", deliver={"crm": {"webhook": f"{HOOK}/backups"}},
              backups={"dir": "copies", "cron": "@every 2s", "keep": 2})
    start()
    for db in files.values():
        db.execute("CREATE TABLE orders AS SELECT 'tea'")
    made = earlier = finished()
    deadline = time.monotonic() + LIMIT
    while len(made - earlier) < 4:
        assert time.monotonic() < deadline, "still waiting for backups"
        for db in files.values():
            emit(db, "before")
        time.sleep(0.5)
        made = made | finished()
    kill()
    assert len(finished()) <= 3, "old backups are deleted"
    assert "in use" in outlog("restore", "copies", "--app", "replace", "--yes", status=1)
    for db in files.values():
        db.close()

    outlog("restore", "copies", "--app", "replace", "--yes")
    shutil.rmtree("data")
    for mode in files:
        os.remove(f"{mode}.db")
    outlog("restore", "copies", "--yes")
    start()
    for mode in files:
        db = application(f"{mode}.db", mode)
        assert db.execute("SELECT * FROM orders").fetchall() == [("tea",)]
        emit(db, mode)
        arrives("backups", mode)
        db.close()
    assert received["backups"][-1]["position"] > 500_000 and int(received["backups"][-1]["headers"]["source_row"]) > 1_000_000


def kills() -> None:
    """No event is lost or overtaken when outlog is killed while it delivers."""
    db = application()
    configure(database="app.db", deliver={"crm": {"webhook": f"{HOOK}/kills"}})
    for first in 0, 100, 200:
        start()
        for n in range(first, first + 100):
            emit(db, n)
        arrives("kills", first + 10)
        kill()
    start()
    arrives("kills", 299)
    got = payloads("kills")
    assert got == sorted(got) and set(got) == set(range(300)) and len(got) <= 303, got
    outlog("verify")
    db.close()


def fleet() -> None:
    """A site's event reaches a target at headquarters through the built-in hub, also after both are restored."""
    with http.server.HTTPServer(("127.0.0.1", 0), Receiver) as free:
        hub = f"127.0.0.1:{free.server_port}"
    os.mkdir("copies")
    shared = {"http": "127.0.0.1:0", "backups": {"dir": "copies", "cron": "@every 2s", "keep": 100}}
    Path("hq.yaml").write_text(json.dumps({**shared, "dir": "hq", "deliver": {"crm": {"webhook": f"{HOOK}/fleet"}}}))
    Path("shop.yaml").write_text(json.dumps({**shared, "database": "app.db", "join": "file:token"}))
    start("--file", "hq.yaml", "--collect", "--hub", hub)
    Path("token").write_text(outlog("sites", "add", "shop", "--url", f"wss://{hub}", "--dir", "hq"))
    db = application()
    start("--file", "shop.yaml")
    emit(db, "sold")
    until("headquarters delivers it", lambda: payloads("fleet") == ["sold"])
    db.close()

    def last_backup(file: str) -> str:
        return str(json.loads(outlog("status", "--json", "--file", file)).get("last_backup", {}).get("path"))

    def next_backup(file: str) -> str:
        earlier = last_backup(file)
        until(f"{file} has a new backup", lambda: last_backup(file) != earlier, 1)
        return last_backup(file)

    chosen = {file: next_backup(file) for file in ("hq.yaml", "shop.yaml")}
    kill()
    assert "several logs" in outlog("restore", "copies", "--file", "hq.yaml", "--yes", status=1)
    assert "Restoring headquarters" in outlog("restore", chosen["hq.yaml"], "--file", "hq.yaml", "--yes")
    outlog("restore", chosen["shop.yaml"], "--file", "shop.yaml", "--app", "replace", "--yes")
    start("--file", "hq.yaml", "--collect", "--hub", hub)
    start("--file", "shop.yaml")
    emit(db := application(), "sold again")
    arrives("fleet", "sold again")
    db.close()


def main() -> None:
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    home = os.getcwd()
    for step in journals, own_file, targets, capture, steering, backups, kills, fleet:
        began = time.monotonic()
        os.chdir(folder := tempfile.mkdtemp(prefix="outlog tour "))
        try:
            step()
        except Exception:
            print(f"failed in {folder}:", Path("outlog.log").read_text(errors="replace"), sep="\n", flush=True)
            raise
        finally:
            kill()
        os.chdir(home)
        shutil.rmtree(folder)
        print(f"ok {step.__name__} {time.monotonic() - began:.0f} s", flush=True)


main()
