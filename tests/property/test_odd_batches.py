"""One device sends valid but odd batches. Another device's rows, a loaded table and a job's results stay exact.

Each run uses every name that belongs to somebody else, and more columns than a table can have. The seed decides the
order, the columns, types and sizes, the micro-batches, and when the worker restarts.
"""

import math
import random
from array import array
from collections import Counter
from contextlib import closing

import pyarrow as pa

from edgewater import limits
from edgewater.protocol.columns import build_column, timestamp_column
from lake.commits import open_commits
from lake.devices.registry import read_registry
from lake.tables.own_tables import OWN_TABLES
from lake.tables.schema import COLUMNS_MAX
from lake.views.registry_tables import DEVICES, devices_schema
from lake.views.table_listing import BUILTIN_VIEWS
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.job import Job
from tests.support.data.registered_jobs import query, refresh
from tests.support.data.stream_worker import StreamWorker
from tests.support.fakes.worker_fakes import NOW_US

PRICE = 0.25
COSTS = """SELECT site, time_bucket(INTERVAL '1 day', ts) AS day, sum(value * price) AS cost
    FROM device_readings JOIN prices ON tariff = name WHERE device = 'good' GROUP BY ALL"""
TAKEN_NAMES = sorted({*OWN_TABLES, "wide", "prices", "costs", "stored_costs"})
# A stream may hide a built-in view, also from a job, so the one that the job reads is left out.
OPEN_NAMES = sorted({*BUILTIN_VIEWS, "air", "select", "edgewater_seen"} - {"wide", "device_readings"})
INVALID_NAMES = ["_hidden", "air_partials", "x" * limits.STREAM_NAME_CHARACTERS_MAX]

COLUMN_NAMES = ["co2", "CO2", "co2__text", "price", "tariff", "site", "name", "value", "changed_at", "order", "größe"]
COLUMN_NAMES += ['a "b".c', "x" * limits.COLUMN_NAME_CHARACTERS_MAX]
CLASHING_NAMES = ["Device", "TS", "seq"]
VALUES = {
    "float64": [0.5, -0.0, math.nan, math.inf, 1e308],
    "int64": [0, 7, (1 << 53) + 1, -(1 << 63)],
    "bool": [True, False],
    "string": ["", "day", "\0'\"", "ü" * 300],
    "bytes": [b"", b"\xff" * 300],
    "timestamp": [NOW_US, limits.TIME_US_MIN, limits.TIME_US_MAX],
    "float32_array": [array("f"), array("f", [0.5] * 50)],
    "float64_array": [array("d", [math.nan, 1e300])],
}


def make_odd_columns(generator):
    rows = generator.choice([1, 1, 2, 9, 200])
    names = generator.sample(COLUMN_NAMES, generator.randint(1, 4))
    if generator.random() < 0.1:
        names.append(generator.choice(CLASHING_NAMES))

    columns = [timestamp_column("ts", generator.choices(VALUES["timestamp"], k=rows))]
    for name in names:
        kind = generator.choice([*VALUES])
        columns.append(build_column(name, kind, generator.choices([*VALUES[kind], None], k=rows)))
    return columns


def make_new_columns(generator):
    """Return batches that each fit a table, but not all together."""
    batches = []
    count = 0
    while count <= COLUMNS_MAX:
        width = generator.randint(150, limits.BATCH_COLUMNS_MAX - 1)
        tags = [build_column(f"tag_{count + number}", "float64", [1.0]) for number in range(width)]
        batches.append([timestamp_column("ts", [NOW_US]), *tags])
        count += width
    return batches


def plan_odd_traffic(generator):
    """Return runs of (stream, columns). The batches of one run are in the same micro-batch."""
    runs = []
    for name in [*TAKEN_NAMES, *OPEN_NAMES, *INVALID_NAMES, *["air"] * 6]:
        stream = generator.choice([name, name, name.upper(), name.title()])
        runs.append([(stream, make_odd_columns(generator)) for _ in range(2)])

    # These fit the columns of their targets.
    time = timestamp_column("ts", [NOW_US])
    runs.append(
        [("Prices", [time, build_column("tariff", "string", ["day"]), build_column("price", "float64", [9.0])])]
    )
    runs.append([("tags", columns) for columns in make_new_columns(generator)])
    generator.shuffle(runs)
    return runs


def set_up_site(lake):
    lake.write({"prices": pa.table({"tariff": ["day"], "price": [PRICE]})})
    lake.write(
        {DEVICES: pa.Table.from_pylist([{"device": "good", "changed_at": NOW_US, "site": "elm"}], devices_schema())}
    )
    job = Job("billing")
    job.sql("costs", COSTS)
    job.sql("stored_costs", COSTS, stored=True)
    register_job(lake, job)


def count_stored_rows(lake, tables):
    """Return the number of the odd device's rows by seq."""
    selects = [f"SELECT seq FROM \"{table}\" WHERE device = 'odd'" for table in tables]
    return Counter(seq for (seq,) in query(lake, " UNION ALL ".join(selects)))


def test_odd_batches_of_one_device_change_nothing_that_belongs_to_others(tmp_path, seed):
    generator = random.Random(seed)
    values = []
    odd_batches = {}
    with open_commits(tmp_path, create=True) as lake, closing(StreamWorker(lake, commit_delay_max_s=300)) as worker:
        set_up_site(lake)
        for run in plan_odd_traffic(generator):
            values.append(generator.randrange(1000))
            worker.send("good", "readings", {"name": "day", "value": float(values[-1])})
            worker.send("good", "air", {"co2": values[-1]})
            for stream, columns in run:
                odd_batches[worker.send_columns("odd", stream, columns)] = stream.lower(), columns[0].rows

            if generator.random() < 0.2:
                worker.drain(hold=generator.random() < 0.5)
                if generator.random() < 0.3:
                    worker.restart()
        worker.drain()
        refresh(lake, NOW_US)

        expected = [(value,) for value in sorted(values)]
        assert query(lake, "SELECT value FROM readings WHERE device = 'good'") == expected
        assert query(lake, "SELECT co2 FROM air WHERE device = 'good'") == expected
        assert query(lake, "SELECT sum(sum) FROM readings_1m WHERE device = 'good'") == [(sum(values),)]
        assert query(lake, "FROM prices") == [("day", PRICE)]
        for table in ("costs", "stored_costs"):
            assert query(lake, f"SELECT site, cost FROM {table}") == [("elm", sum(values) * PRICE)]
        registry = read_registry(lake.snapshot())
        assert {device: entry.values for device, entry in registry.items()} == {"good": {"site": "elm"}}

        # Each odd batch is stored whole in a table that is open to streams, or is one dead letter.
        stored = count_stored_rows(lake, {*OPEN_NAMES, "tags"}.intersection(lake.snapshot().tables))
        letters = query(lake, "SELECT device, seq FROM dead_letters")
        assert letters == [("odd", seq) for seq in odd_batches if seq not in stored]
        assert stored == {seq: odd_batches[seq][1] for seq in stored}
        assert any(odd_batches[seq][0] == "tags" for seq in stored)
