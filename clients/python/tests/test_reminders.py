import smtplib
import socketserver
import sqlite3
import threading
from contextlib import closing
from pathlib import Path

import mail_recipe
import pytest

import outlog
from outlog.testing import Outbox, make_event


@pytest.fixture
def outbox_headers() -> bool:
    return True


def test_reminders_are_moved_and_cancelled(outbox: Outbox) -> None:
    with closing(sqlite3.connect(outbox.database)) as db:
        with outlog.transaction(db):
            outlog.emit(db, "reminder", 1, "Due", "first", delay=3600)
            outlog.emit(db, "reminder", 2, "Due", "second", delay=3600)
        assert outbox.deliver() == []
        with outlog.transaction(db):
            outlog.emit(db, "reminder", 1, "Due", "moved", delay=7200, supersedes=True)
            outlog.emit(db, "reminder", 2, "Cancelled", "cancelled", supersedes=True)
    assert [event.payload for event in outbox.deliver(ahead=3600)] == ["cancelled"]
    assert [event.payload for event in outbox.deliver(ahead=7200)] == ["moved"]


def test_the_mail_recipe_holds_no_lock_while_it_sends(tmp_path: Path) -> None:
    manual = Path(__file__).parents[1] / "README.md"
    assert Path(mail_recipe.__file__).read_text() in manual.read_text(encoding="utf-8")
    responses = [b"451 try later\r\n", b"250 accepted\r\n"]

    class MailServer(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            self.wfile.write(b"220 ready\r\n")
            for command in self.rfile:
                if command.lower() != b"data\r\n":
                    self.wfile.write(b"221 bye\r\n" if command.lower() == b"quit\r\n" else b"250 ok\r\n")
                    continue
                self.wfile.write(b"354 continue\r\n")
                list(iter(self.rfile.readline, b".\r\n"))
                with closing(sqlite3.connect(tmp_path / "app.db", timeout=0)) as site:
                    site.execute("BEGIN EXCLUSIVE")  # it fails if the worker holds any lock
                self.wfile.write(responses.pop(0))

    with closing(sqlite3.connect(tmp_path / "app.db")) as db, socketserver.TCPServer(("127.0.0.1", 0), MailServer) as server:
        db.executescript("""CREATE TABLE visits (id INTEGER PRIMARY KEY, email, cancelled, reminder_sent);
            INSERT INTO visits VALUES (1, 'a@example.com', 0, NULL), (2, 'b@example.com', 1, NULL)""")
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"127.0.0.1:{server.server_address[1]}"
        due, cancelled = make_event("Due", {}, aggregate_id="1"), make_event("Due", {}, aggregate_id="2")

        with pytest.raises(smtplib.SMTPDataError):
            mail_recipe.send_reminder(db, address, due)
        for event in (due, due, cancelled):  # the server has a response for only one of them
            mail_recipe.send_reminder(db, address, event)
        server.shutdown()
    assert responses == []
