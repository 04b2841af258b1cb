"""Test that the processes of a job divide its stateful steps through a consumer group of Apache Kafka."""

import time
from collections import Counter
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from edgewater.protocol.topics import LOG_BATCHES
from lake.commits import open_commits
from stream_jobs.kafka.client import LogClient, LogProducer, ensure_topics
from tests.support.data.keyed_steps import FIRST, table_of
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.servers import Kafka
from tests.support.wait import until

DEVICES = 40
PARTITIONS = 4
JOB = """
import os, pathlib
from edgewater import Job

job = Job("shared")

@job.step(stream="readings", table="seen", key="device", state={"n": 0})
def count(row, state):
    with pathlib.Path(__file__).with_name(f"calls.{os.getpid()}").open("a") as calls:
        print(row["device"], row["seq"], file=calls)
    state["n"] += 1
    return state
"""


@pytest.mark.extended
def test_each_row_is_processed_by_one_process_and_a_killed_one_loses_its_share(tmp_path: Path) -> None:
    requires("kafka")
    file, run_dir = tmp_path / "shared.py", tmp_path / "run"
    file.write_text(JOB)
    with Kafka(tmp_path / "kafka", run_dir) as kafka, open_commits(tmp_path / "lake", create=True) as lake:
        servers = kafka.bootstrap_servers
        ensure_topics(servers, PARTITIONS)
        with closing(LogClient(servers)) as client, closing(LogProducer(servers)) as producer:
            client.ensure_tables(PARTITIONS, producer)

        def make_process(name: str) -> Product:
            options = ("--bootstrap-servers", servers, "--name", name, "--session-timeout-s", "6")
            return Product(run_dir, name, edgewater("jobs", "run", file, "--dir", tmp_path, *options))

        def process_rows(seq: int) -> None:
            row = {"ts": FIRST + timedelta(seconds=seq), "epoch": 1, "seq": seq, "row": 0}
            lake.write({"readings": table_of([{**row, "device": f"d{number}"} for number in range(DEVICES)])})
            wanted = [{"device": f"d{number}", "n": n} for number in range(DEVICES) for n in range(1, seq + 1)]

            def has_results() -> bool:
                snapshot = lake.snapshot()
                sql = "SELECT device, n FROM seen ORDER BY device[2:]::INT, n"
                return "seen" in snapshot.tables and snapshot.query(sql).dicts() == wanted

            until(has_results, what=f"the results of batch {seq}", poll_s=0.2)

        with make_process("worker-a") as first, make_process("worker-b") as second:
            until(lambda: [len((one.status() or {}).get("slots", ())) for one in (first, second)] == [8, 8])
            for seq in (1, 2, 3):
                process_rows(seq)
            calls = [path.read_text().splitlines() for path in tmp_path.glob("calls.*")]
            assert len(calls) == 2
            assert Counter(calls[0] + calls[1]) == {f"d{n} {seq}": 1 for n in range(DEVICES) for seq in (1, 2, 3)}

            killed_s = time.monotonic()
            second.kill()
            process_rows(4)
            print(f"all keys had new results {time.monotonic() - killed_s:.1f} s after the kill")
        with closing(LogClient(servers)) as client:
            assert client.committed_offsets(LOG_BATCHES) == {}
