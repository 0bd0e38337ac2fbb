"""Receive webhooks, check their signatures, and apply each event once.

    WEBHOOK_SECRET=$(outlog secret crm) python3 receiver.py 3000
"""

import os
import sqlite3
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import outlog

SECRET = os.environ["WEBHOOK_SECRET"]


class Receiver(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # keeps the connection open for the next event

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        try:
            events = outlog.verify_body(body, self.headers, SECRET)
        except outlog.VerificationError as error:
            self.send_error(401, explain=str(error))
            return
        with closing(sqlite3.connect("crm.db", timeout=5)) as db, db:
            for event in events:
                if outlog.once(db, event, "crm"):  # write your own rows in this transaction
                    # A single write, because other threads print too.
                    print(f"{event.event_id} {event.type} {event.aggregate_id} {event.payload}\n", end="", flush=True)
        self.send_response(204)
        self.end_headers()

    def log_message(self, *args):
        pass


if __name__ == "__main__":
    host = sys.argv[2] if len(sys.argv) > 2 else "127.0.0.1"
    ThreadingHTTPServer((host, int(sys.argv[1])), Receiver).serve_forever()
