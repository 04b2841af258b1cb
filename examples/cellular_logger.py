"""Log a tank's level over a metered link: send only changes, and keep every measurement for whoever asks.

Run it with `--send-interval-s 600`. docs/cellular.md is its guide.
"""

import math
import sqlite3
import time
from contextlib import closing

from flask import Flask, request

from edgewater import every, state_dir

DEADBAND_CM = 2.0
HEARTBEAT_S = 3600
KEEP_S = 7 * 86_400
ROWS_MAX = 5000
DATABASE = state_dir() / "raw.db"

app = Flask(__name__)
sent = {"level": math.inf, "at": 0.0}

with closing(sqlite3.connect(DATABASE)) as db:
    db.execute("CREATE TABLE IF NOT EXISTS raw (ts REAL PRIMARY KEY, level REAL)")


def read_level():
    return round(150 + 40 * math.sin(time.time() / 7200), 1)  # Read your sensor here.


@every(60, timeout=30)
def tank():
    now, level = time.time(), read_level()
    with closing(sqlite3.connect(DATABASE)) as db, db:
        db.execute("INSERT OR REPLACE INTO raw VALUES (?, ?)", (now, level))
        db.execute("DELETE FROM raw WHERE ts < ?", (now - KEEP_S,))
    if abs(level - sent["level"]) < DEADBAND_CM and abs(now - sent["at"]) < HEARTBEAT_S:
        return None
    sent.update(level=level, at=now)
    return {"level": level}


@app.get("/raw")
def raw():
    after = request.args.get("after", 0.0, type=float)
    with closing(sqlite3.connect(DATABASE)) as db:
        return db.execute("SELECT ts, level FROM raw WHERE ts > ? ORDER BY ts LIMIT ?", (after, ROWS_MAX)).fetchall()
