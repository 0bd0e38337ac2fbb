"""Receive webhooks and check who sent them.

    pip install standardwebhooks
    WEBHOOK_SECRET=$(outlog secret crm) python3 receiver.py 3000
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from standardwebhooks import Webhook, WebhookVerificationError

webhook = Webhook(os.environ["WEBHOOK_SECRET"])


class Receiver(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # keeps the connection for the next event

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        try:
            event = webhook.verify(body, dict(self.headers))
        except WebhookVerificationError as error:
            self.send_error(401, str(error))
            return
        # An event may come again, with the same id: remember the ids of what you have done.
        line = f"{event['event_id']} {event['type']} {event['aggregate_id']} {event['payload']}\n"
        print(line, end="", flush=True)  # at once, because other threads print, too
        self.send_response(204)
        self.end_headers()

    def log_message(self, *args):
        pass


if __name__ == "__main__":
    host = sys.argv[2] if len(sys.argv) > 2 else "127.0.0.1"
    ThreadingHTTPServer((host, int(sys.argv[1])), Receiver).serve_forever()
