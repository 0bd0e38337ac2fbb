import smtplib
import sqlite3
from email.message import EmailMessage

import outlog


def send_reminder(db: sqlite3.Connection, server: str, event: outlog.Event) -> None:
    query = "SELECT email FROM visits WHERE id = ? AND NOT cancelled AND reminder_sent IS NOT ?"
    visit = db.execute(query, [event.aggregate_id, event.event_id]).fetchone()
    if visit is None:
        return

    mail = EmailMessage()
    mail["From"], mail["To"] = "desk@example.com", visit[0]
    mail["Subject"] = "Your visit is tomorrow"
    mail["Message-ID"] = f"<{event.event_id}@example.com>"
    with smtplib.SMTP(server, timeout=30) as smtp:
        smtp.send_message(mail)

    with outlog.transaction(db):
        db.execute("UPDATE visits SET reminder_sent = ? WHERE id = ?", [event.event_id, event.aggregate_id])
