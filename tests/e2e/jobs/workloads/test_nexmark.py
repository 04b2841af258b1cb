"""Queries q0 to q22 of the Nexmark benchmark, an online auction, as stored tables.

Nexmark is by Tucker, Tufte, Papadimos and Maier. Apache Beam and https://github.com/nexmark/nexmark added q0 and q9 to
q22. The generator and the SQL here are our own. An event's time is `ts`, and the result of a window has its start.
"""

import random
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pyarrow as pa
import pytest

from tests.e2e.jobs.workloads.workload import START, Query, Row, Workload, split_into_deliveries

pytestmark = pytest.mark.extended

WINNING_BIDS = """
    SELECT a.id, a.item, a.seller, a.category, a.reserve, a.ts AS opened, a.expires, b.bidder, b.price, b.ts
    FROM auction a JOIN bid b ON b.auction = a.id AND b.ts BETWEEN a.ts AND a.expires
    QUALIFY row_number() OVER (PARTITION BY a.id ORDER BY b.price DESC, b.ts) = 1"""
HOTTEST = """
    SELECT window_start, auction, count(*) AS bids FROM {} GROUP BY window_start, auction
    QUALIFY bids = max(bids) OVER (PARTITION BY window_start)"""
PRICE_BANDS = {"low": "price < 10000", "middle": "price >= 10000 AND price < 1000000", "high": "price >= 1000000"}
BIDS_BY_BAND = ", ".join(f"count(*) FILTER ({band}) AS {name}_bids" for name, band in PRICE_BANDS.items())
DISTINCT_BY_BAND = ", ".join(
    f"count(DISTINCT {column}) FILTER ({band}) AS {name}_{column}s"
    for column in ("bidder", "auction")
    for name, band in {"all": "true", **PRICE_BANDS}.items()
)

QUERIES = {
    "q0": Query("SELECT auction, bidder, price, ts, extra FROM bid"),
    "q1": Query("SELECT auction, bidder, price * 0.908 AS euros, ts, extra FROM bid"),
    "q2": Query("SELECT auction, price FROM bid WHERE auction % 7 = 0"),
    "q3": Query("""
        SELECT p.name, p.city, p.state, a.id FROM person p JOIN auction a ON a.seller = p.id
        WHERE p.state IN ('OR', 'ID', 'CA') AND a.category = 10"""),
    "q4": Query(f"SELECT category, avg(price) AS price FROM ({WINNING_BIDS}) GROUP BY category"),
    "q5": Query(
        HOTTEST.format("hop(bid, every := INTERVAL '2 s', length := INTERVAL '10 s')"),
        HOTTEST.format("(FROM bid, range(5) t(n) SELECT *, to_timestamp((epoch_ms(ts) // 2000 - n) * 2) window_start)"),
    ),
    "q6": Query(f"""
        SELECT seller, avg(price) OVER (PARTITION BY seller ORDER BY expires, id ROWS 9 PRECEDING) AS price
        FROM ({WINNING_BIDS})"""),
    "q7": Query("""
        SELECT auction, bidder, price, ts, extra FROM bid
        QUALIFY price = max(price) OVER (PARTITION BY time_bucket(INTERVAL '10 s', ts))"""),
    "q8": Query("""
        SELECT DISTINCT p.id, p.name, time_bucket(INTERVAL '10 s', p.ts) AS start
        FROM person p JOIN auction a
        ON a.seller = p.id AND time_bucket(INTERVAL '10 s', a.ts) = time_bucket(INTERVAL '10 s', p.ts)"""),
    "q9": Query(WINNING_BIDS),
    # The original writes files into a folder for each day and minute. Here these are columns of the table.
    "q10": Query("""
        SELECT auction, bidder, price, ts, extra, strftime(ts, '%Y-%m-%d') AS day, strftime(ts, '%H:%M') AS minute
        FROM bid"""),
    "q11": Query(
        """SELECT bidder, count(*) AS bids, window_start AS start, max(ts) + INTERVAL '10 s' AS stop
        FROM session(bid, gap := INTERVAL '10 s', key := bidder) GROUP BY bidder, window_start""",
        """WITH pauses AS (SELECT *, ts - lag(ts) OVER (PARTITION BY bidder ORDER BY ts) AS pause FROM bid),
        numbered AS (
            SELECT *, count(*) FILTER (pause > INTERVAL '10 s') OVER (PARTITION BY bidder ORDER BY ts) AS n FROM pauses)
        SELECT bidder, count(*) AS bids, min(ts) AS start, max(ts) + INTERVAL '10 s' AS stop
        FROM numbered GROUP BY bidder, n""",
    ),
    # The original uses processing time. The nearest time that can be reproduced is the time of arrival.
    "q12": Query("""
        SELECT bidder, count(*) AS bids, time_bucket(INTERVAL '10 s', received_at) AS start FROM bid GROUP BY ALL"""),
    # The original reads its side input at processing time. Here it is a loaded table.
    "q13": Query("SELECT b.auction, b.bidder, b.price, b.ts, s.label FROM bid b JOIN side s ON s.key = b.auction % 20"),
    # The original counts the letter with a user-defined function.
    "q14": Query("""
        SELECT auction, bidder, price * 0.908 AS euros, ts, extra,
            CASE WHEN hour(ts) BETWEEN 8 AND 18 THEN 'day'
                WHEN hour(ts) IN (7, 19) THEN 'other' ELSE 'night' END AS period,
            length(extra) - length(replace(extra, 'c', '')) AS letters
        FROM bid WHERE euros > 1000000 AND euros < 50000000"""),
    "q15": Query(f"SELECT ts::DATE AS day, count(*) AS bids, {BIDS_BY_BAND}, {DISTINCT_BY_BAND} FROM bid GROUP BY day"),
    "q16": Query(f"""
        SELECT channel, ts::DATE AS day, max(strftime(ts, '%H:%M')) AS minute, count(*) AS bids,
            {BIDS_BY_BAND}, {DISTINCT_BY_BAND}
        FROM bid GROUP BY channel, day"""),
    "q17": Query(f"""
        SELECT auction, ts::DATE AS day, count(*) AS bids, {BIDS_BY_BAND},
            min(price) AS lowest, max(price) AS highest, avg(price) AS mean, sum(price) AS total
        FROM bid GROUP BY auction, day"""),
    "q18": Query("""
        SELECT auction, bidder, price, channel, url, ts, extra FROM bid
        QUALIFY row_number() OVER (PARTITION BY bidder, auction ORDER BY ts DESC) = 1"""),
    # Of equal prices the earlier bid ranks higher. The original leaves that open.
    "q19": Query("""
        SELECT auction, bidder, price, channel, url, ts, extra,
            row_number() OVER (PARTITION BY auction ORDER BY price DESC, ts) AS place
        FROM bid QUALIFY place <= 10"""),
    "q20": Query("""
        SELECT b.auction, b.bidder, b.price, b.channel, b.url, b.ts,
            a.item, a.reserve, a.ts AS opened, a.expires, a.seller
        FROM bid b JOIN auction a ON a.id = b.auction WHERE a.category = 10"""),
    "q21": Query("""
        SELECT auction, bidder, price, channel, coalesce(
            (list_position(['apple', 'google', 'facebook', 'baidu'], lower(channel)) - 1)::VARCHAR,
            nullif(regexp_extract(url, '[?&]channel_id=([^&]*)', 1), '')) AS channel_id
        FROM bid WHERE channel_id IS NOT NULL"""),
    "q22": Query("""
        SELECT auction, bidder, price, channel,
            split_part(url, '/', 4) AS folder1, split_part(url, '/', 5) AS folder2, split_part(url, '/', 6) AS folder3
        FROM bid"""),
}  # fmt: skip

INCREMENTAL = {"q0", "q1", "q5", "q7", "q8", "q10", "q11", "q13", "q14", "q15", "q16", "q17"}
WITHOUT_TIME = {"q2", "q21", "q22"}
"""These work row by row, but their results have no time. They are incremental once they also select `ts`."""
UNBOUNDED = {"q3", "q4", "q6", "q9", "q12", "q18", "q19", "q20"}
"""A result of these can depend on events of any time."""

FIRST = START + timedelta(hours=23, minutes=56)
"""The events span midnight, so that the daily reports have two days."""


def generate_events(chance: random.Random, count: int = 1200) -> dict[str, list[Row]]:
    """Return events at distinct times. Recent people and auctions are the most active."""
    people: list[Row] = []
    auctions: list[Row] = []
    bids: list[Row] = []
    ts = FIRST

    def pick_recent(rows: list[Row]) -> int:
        return max(0, len(rows) - 1 - int(chance.expovariate(0.3)))

    for number in range(count):
        ts += timedelta(milliseconds=chance.randrange(1, 800))
        event = {"ts": ts, "device": f"server-{number % 3}"}
        if number % 25 == 0:
            state = ("OR", "WA", "ID", "AZ", "CA")[len(people) % 5]
            people.append(
                event | {"id": len(people), "name": f"person {number}", "city": f"{state} city", "state": state}
            )
        elif number % 10 == 1:
            item = {"id": len(auctions), "item": f"item {number}", "category": 10 + len(auctions) % 3}
            terms = {"reserve": chance.randrange(10_000), "expires": ts + timedelta(seconds=chance.randrange(5, 60))}
            auctions.append(event | item | terms | {"seller": pick_recent(people)})
        else:
            folders = "/".join("".join(chance.choices("abcde", k=3)) for _ in range(3))
            parameter = chance.choice(["", f"&channel_id={chance.randrange(100)}"])
            bid = {
                "auction": pick_recent(auctions),
                "bidder": pick_recent(people),
                "price": int(10 ** chance.uniform(2, 8)),
                "channel": chance.choice(["Apple", "Google", "Facebook", "Baidu", "shop-1", "shop-2"]),
                "url": f"https://auctions.example/{folders}/item.htm?query=1{parameter}",
                "extra": "".join(chance.choices("abc", k=8)),
            }
            bids.append(event | bid)
    return {"person": people, "auction": auctions, "bid": bids}


def test_stored_nexmark_queries_equal_duckdb_after_late_rows_and_a_delete(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    deliveries = split_into_deliveries(generate_events(chance), [FIRST + timedelta(minutes=5)], chance)
    with closing(Workload(tmp_path, QUERIES)) as workload:
        workload.append({"side": pa.table({"key": range(15), "label": [f"label {key}" for key in range(15)]})})
        workload.run(deliveries, ("bid", "auction BETWEEN 40 AND 45 AND price > 5000"))

        incremental = {name for name, query in QUERIES.items() if workload.is_incremental(query.sql)}
        assert (incremental, {*QUERIES} - incremental) == (INCREMENTAL, WITHOUT_TIME | UNBOUNDED)
        for name in WITHOUT_TIME:
            assert workload.is_incremental(QUERIES[name].sql.replace("SELECT", "SELECT ts,", 1)), name
