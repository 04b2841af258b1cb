"""The source of each job for each system, by the name of its workload.

It is text because the peers run in a Python of their own, and Edgewater loads a job from a file.
"""

from typing import NamedTuple

from .workloads import LARGE_CENTS, WINDOW_MS

ORDERS_MAPPING = """
[[mappings]]
name = "orders"
kafka = "orders"
stream = "orders"
columns = { id = "int64", cents = "int64" }
"""
CUSTOMERS_MAPPING = """
[[mappings]]
name = "customers"
kafka = "customers"
stream = "customers"
columns = { name = "string" }
"""

EDGEWATER = """
from edgewater import Job

job = Job("bench")
{job}
"""
QUIX = """
import sys
from quixstreams import Application

servers, folder = sys.argv[1:]
app = Application(servers, consumer_group="quix", auto_offset_reset="earliest", state_dir=folder, loglevel="ERROR")
orders = app.dataframe(app.topic("orders"))
{job}
results.to_topic(app.topic("out"))
app.run()
"""
BYTEWAX = """
import signal, sys, threading
from datetime import datetime, timedelta, timezone
import bytewax.operators as op
import orjson
from bytewax.connectors.kafka import KafkaSink, KafkaSinkMessage, KafkaSource
from bytewax.dataflow import Dataflow
from bytewax.inputs import StatefulSourcePartition
from bytewax.recovery import RecoveryConfig, init_db_dir
from bytewax.run import cli_main

servers, folder = sys.argv[1:]

# Bytewax takes no snapshot at a signal, but does at the end of its input. So SIGTERM ends the input.
stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())

class Partition(StatefulSourcePartition):
    def __init__(self, inner):
        self.inner = inner
    def next_batch(self):
        if stopping.is_set():
            raise StopIteration
        return self.inner.next_batch()
    def snapshot(self):
        return self.inner.snapshot()
    def close(self):
        self.inner.close()

class Source(KafkaSource):
    def build_part(self, *arguments):
        return Partition(super().build_part(*arguments))

flow = Dataflow("bench")

def read(topic, decode=lambda record: (record.key.decode(), orjson.loads(record.value))):
    return op.map("decode_" + topic, op.input(topic, flow, Source([servers], [topic])), decode)
{job}
records = op.map("encode", results, lambda result: KafkaSinkMessage(result[0].encode(), orjson.dumps(result[1])))
op.output("out", records, KafkaSink([servers], "out"))
init_db_dir(folder, 1)
cli_main(flow, epoch_interval=timedelta(seconds=10), recovery_config=RecoveryConfig(folder))
"""


class Programs(NamedTuple):
    """What replaces `{job}` in each system's template."""

    edgewater: str
    quix: str
    bytewax: str


_FILTER = Programs(
    edgewater=f"""
import pyarrow.compute as pc

@job.step(stream="orders", table="results")
def select_large(rows):
    return rows.filter(pc.greater_equal(rows["cents"], {LARGE_CENTS})).select(["ts", "device", "id", "cents"])
""",
    quix=f"""
results = orders.filter(lambda order: order["cents"] >= {LARGE_CENTS})
""",
    bytewax=f"""
results = op.filter("large", read("orders"), lambda item: item[1]["cents"] >= {LARGE_CENTS})
""",
)

_UNIQUE = Programs(
    edgewater="""
@job.step(stream="orders", table="results", key=("device", "id"), state={"seen": False})
def drop_repeats(row, state):
    if not state["seen"]:
        state["seen"] = True
        return {"cents": row["cents"]}
""",
    quix="""
def is_new(order, state):
    key = str(order["id"])
    if state.exists(key):
        return False
    state.set(key, True)
    return True

results = orders.filter(is_new, stateful=True)
""",
    bytewax="""
def drop_repeats(seen, order):
    seen = seen or set()
    if order["id"] in seen:
        return seen, ()
    seen.add(order["id"])
    return seen, (order,)

results = op.stateful_flat_map("unique", read("orders"), drop_repeats)
""",
)

_TOTAL = Programs(
    edgewater="""
@job.step(stream="orders", table="results", key="device", state={"total": 0})
def add_up(row, state):
    state["total"] += row["cents"]
    return {"id": row["id"], "total": state["total"]}
""",
    quix="""
def add_up(order, state):
    total = state.get("total", 0) + order["cents"]
    state.set("total", total)
    return {"id": order["id"], "total": total}

results = orders.apply(add_up, stateful=True)
""",
    bytewax="""
def add_up(total, order):
    total = (total or 0) + order["cents"]
    return total, {"id": order["id"], "total": total}

results = op.stateful_map("total", read("orders"), add_up)
""",
)

_WINDOW = Programs(
    edgewater='''
WINDOWS = """
    SELECT device, time_bucket(INTERVAL '1 min', ts) AS ts, count(*) AS count, sum(cents) AS total
    FROM orders GROUP BY ALL
"""
job.sql("results", WINDOWS, stored=True)
''',
    quix=f"""
from quixstreams.dataframe.windows import Count, Sum

windows = orders.tumbling_window({WINDOW_MS}).agg(count=Count(), total=Sum("cents")).final()
results = windows.apply(lambda window: {{"ts": window["start"], "count": window["count"], "total": window["total"]}})
""",
    bytewax=f"""
import bytewax.operators.windowing as win

EPOCH = datetime.fromtimestamp(0, timezone.utc)

def decode(record):
    time = datetime.fromtimestamp(record.timestamp[1] / 1000, timezone.utc)
    return record.key.decode(), (time, orjson.loads(record.value)["cents"])

# With a clock that stands still, only records close a window, as in Quix Streams.
NOW = datetime.now(timezone.utc)
clock = win.EventClock(lambda order: order[0], timedelta(0), now_getter=lambda: NOW, to_system_utc=lambda _: None)
windows = win.fold_window(
    "window", read("orders", decode), clock, win.TumblingWindower(timedelta(milliseconds={WINDOW_MS}), EPOCH),
    lambda: (0, 0), lambda sums, order: (sums[0] + 1, sums[1] + order[1]), lambda a, b: (a[0] + b[0], a[1] + b[1]),
    ordered=False,
)
results = op.map_value(
    "name", windows.down, lambda window: {{"ts": window[0] * {WINDOW_MS}, "count": window[1][0], "total": window[1][1]}}
)
""",
)

_JOIN = Programs(
    edgewater='''
ENRICHED = """
    SELECT orders.ts, orders.device, id, cents, name
    FROM orders ASOF JOIN customers ON customers.device = orders.device AND customers.ts <= orders.ts
"""
job.sql("results", ENRICHED, stored=True)
''',
    quix="""
results = orders.join_asof(app.dataframe(app.topic("customers")), how="inner")
""",
    bytewax="""
pairs = op.join("join", read("orders"), read("customers"), insert_mode="last", emit_mode="running")
results = op.filter_map_value("merge", pairs, lambda pair: pair[0] | pair[1] if pair[0] and pair[1] else None)
""",
)

PROGRAMS = {"filter": _FILTER, "unique": _UNIQUE, "total": _TOTAL, "new-keys": _TOTAL, "window": _WINDOW, "join": _JOIN}
