"""A nightly job: bring the table of each customer's total up to date.

It does all that is due, so a night that is skipped or repeated does no harm.
"""

import sqlite3
import sys
from contextlib import closing

with closing(sqlite3.connect(sys.argv[1], timeout=5)) as db, db:
    db.execute("CREATE TABLE IF NOT EXISTS totals (customer TEXT PRIMARY KEY, qty INTEGER NOT NULL)")
    db.execute("REPLACE INTO totals SELECT customer, sum(qty) FROM orders GROUP BY customer")
