"""Pull events from outlog and handle them one at a time. Ctrl-C stops after the current event.

    python3 worker.py http://127.0.0.1:7117
"""

import sys

import outlog


def report(event):
    print(event.event_id, event.type, event.aggregate_id, event.payload, flush=True)


if __name__ == "__main__":
    outlog.work("reports", report, url=sys.argv[1])
