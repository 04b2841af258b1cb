"""Write the samples that every release has into the current folder. `add_release.py` runs this with the release's code.

lake           the rows below, with updates, a widened column, deletes, compaction, dead letters and a checkpoint
log            the embedded log, with batches, moved shards, bridge checkpoints and a consumer's offsets
jobs           a job file as shown in the manual
spool          a device's rows that no broker has received
replay         a file that was replayed completely, and one whose rows are still spooled
certificates   a CA, a device and a service
expected.json  the expected query results and counts
"""

import json
import time
from pathlib import Path

import pyarrow as pa
from kafka import KafkaConsumer, TopicPartition
from kafka.structs import OffsetAndMetadata

import lake
from tests.compatibility.releases.release_commands import (
    edgewater,
    query,
    refusing_broker,
    running,
    until,
    wait_for_rows,
)

FUNCTION_ROWS = 40
CHANGES = 110
"""The number of single-row transactions. It exceeds the checkpoint interval and gives enough files to compact."""
FUNCTIONS = f"""\
from edgewater import every

numbers = iter(range({FUNCTION_ROWS}))


@every(0.02, stream="doors")
def doors():
    number = next(numbers, None)
    return None if number is None else {{"number": number, "open": number % 2 == 0}}
"""
JOB = """\
import pyarrow as pa
import pyarrow.compute as pc

from edgewater import Job

job = Job("alarms")


@job.step(stream="readings", table="alarms")
def above_limit(rows: pa.Table) -> pa.Table:
    found = rows.filter(pc.greater(rows["value"], 90.0))
    return found.select(["ts", "device", "name", "value"])
"""
QUERIES = {
    "SELECT count(*), sum(value), count(DISTINCT (device, epoch, seq, row)) FROM readings": [15, 564.5, 15],
    "SELECT sum(count)::BIGINT, sum(sum) FROM readings_1m": [15, 564.5],
    "SELECT count(*), min(reason) LIKE 'temperature: ''cold'' is % number' FROM dead_letters": [1, True],
    "SELECT count(*), sum(number)::BIGINT, count(*) FILTER (open) FROM doors": [40, 780, 20],
    "SELECT count(*), sum(value) FROM alarms": [2, 191.0],
    "SELECT count(*), sum(limit_c) FROM boilers": [3, 212.5],
    "SELECT count(*), sum(number)::BIGINT FROM changes": [CHANGES, CHANGES * (CHANGES - 1) // 2],
}
"""Each query with its single result row. The release must return these before the samples are stored."""


def answers(table: str) -> None:
    """Wait until the queries on `table` return the rows in QUERIES."""
    for sql, row in QUERIES.items():
        if sql.endswith(f"FROM {table}"):
            wait_for_rows(sql, [row])


def stack() -> dict[str, object]:
    """Run a stack with devices and a job, move shards, and commit the offsets of a third-party consumer."""
    Path("pump.py").write_text(FUNCTIONS)
    Path("jobs").mkdir()
    Path("jobs/alarms.py").write_text(JOB)
    Path("replay").mkdir()
    rooms = Path("replay/rooms.csv")
    rooms.write_text(
        "time,room,temperature,humidity\n2024-03-01T08:00:00,kitchen,21.5,48\n2024-03-01T08:00:00,hall,19.0,51\n"
        "2024-03-01T08:01:00,kitchen,21.5,\n2024-03-01T08:01:00,hall,cold,52\n"
    )
    options = ("--functions", "pump.py", "--device", "pump", "--jobs", "jobs/alarms.py")
    options += ("--mqtt-port", "0", "--http-port", "0")
    with running("up", "--dir", "data", *options, ready="Ctrl-C ends", EDGEWATER_BRIDGE__PARTITIONS="4"):
        ports = json.loads(Path("data/ports.json").read_bytes())
        replay = ("agent", "replay", rooms, "--device", "house", "--time", "time", "--dir", "replay/state",
                  "--mqtt", f"mqtt://127.0.0.1:{ports['mqtt']}")  # fmt: skip
        edgewater(*replay)
        edgewater("shards", "move", "0-255", "--to", "1", "--dir", "data")
        with rooms.open("a") as more:
            more.writelines(f"2024-03-01T08:{minute:02}:00,kitchen,{minute + 0.5},50\n" for minute in (2, 3, 4))
            more.write(
                "2024-03-01T08:05:00,kitchen,95.5,50\n2024-03-01T08:06:00,hall,95.5,\n2024-03-01T08:07:00,hall,2,\n"
            )
        edgewater(*replay)
        for table in ("readings", "readings_1m", "dead_letters", "doors", "alarms"):
            answers(table)
        (log,) = Path("data/run").glob("log.json")
        consumer = KafkaConsumer(
            bootstrap_servers=f"127.0.0.1:{json.loads(log.read_bytes())['port']}", group_id="people",
            enable_auto_commit=False,
        )  # fmt: skip
        place = TopicPartition("edgewater.batches", 1)
        consumer.assign([place])
        consumer.commit({place: OffsetAndMetadata(3, "as far as people are", -1)})
        end = consumer.end_offsets([place])[place]
        consumer.close()
    return {"committed": 3, "end": end}


def change_the_lake() -> None:
    """Run user transactions on the lake, then its maintenance."""
    with lake.open("data") as here:
        with here.transaction() as change:
            change.append("boilers", pa.table({"device": ["a", "b", "c"], "limit_c": [70, 71, 72]}))
        with here.transaction() as change:
            change.append("boilers", pa.table({"device": ["d"], "limit_c": [70.5]}))
            change.delete("boilers", where="device = 'b'")
        for number in range(CHANGES):
            with here.transaction() as change:
                change.append("changes", pa.table({"number": [number]}))
    merged = edgewater("lake", "maintain", "--once", "--dir", "data")
    assert "changes: 110 files" in merged, merged
    assert list(Path("data/lake/transactions/checkpoints").glob("*.json")), "no checkpoint"


def leave_rows_waiting() -> None:
    """Leave rows in the spools of an agent and of a replay by giving them an unreachable broker."""
    with refusing_broker() as url:
        spool = Path("data/agent/pump")
        agent = ("agent", "run", "pump.py", "--device", "pump", "--dir", spool, "--mqtt", url)
        with running(*agent, "--drain-timeout-s", "0", ready="runs"):

            def waiting() -> int:
                (view,) = json.loads(edgewater("agent", "spool", "--dir", spool, "--json"))["spools"]
                return sum(epoch["rows"] for epoch in view["epochs"])

            until(lambda: waiting() == FUNCTION_ROWS, f"{FUNCTION_ROWS} rows wait")
        Path("replay/attic.csv").write_text("time,temperature\n2024-03-01T08:00:00,1.5\n2024-03-01T08:01:00,2.5\n")
        replay = ("agent", "replay", "replay/attic.csv", "--device", "attic", "--time", "time", "--dir", "replay/state")
        edgewater(*replay, "--mqtt", url, "--timeout-s", "1", status=1)


def certificates() -> None:
    """Create a CA, enroll a device and issue a service's certificate."""
    place = Path("certificates")
    edgewater("ca", "init", "--dir", place / "ca")
    edgewater("ca", "issue", "service:bridge", "--dir", place / "ca", "--out", place / "bridge", "--host", "127.0.0.1")
    with running("ca", "serve", "--dir", place / "ca", "--port", "0", ready="https://"):
        token = edgewater("enroll", "pump", "--ca", place / "ca").strip()
        edgewater("agent", "enroll", token, "--identity", place / "pump")


def main() -> None:
    """Write one folder per kind of sample into `samples`, along with expected.json."""
    numbers = stack()
    change_the_lake()
    for sql, row in QUERIES.items():
        assert query(sql) == [row], (sql, query(sql))
    leave_rows_waiting()
    certificates()
    Path("data/agent").rename("samples/spool")
    for folder in map(Path, ("data/lake", "data/log", "jobs", "replay", "certificates")):
        folder.rename(Path("samples", folder.name))
    expected = {"at_s": int(time.time()), "waiting": FUNCTION_ROWS, **numbers, "queries": QUERIES}
    Path("samples/expected.json").write_text(json.dumps(expected, indent=2) + "\n")


if __name__ == "__main__":
    main()
