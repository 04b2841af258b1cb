"""A Faust application that counts records per key in a table with a changelog, with any number of workers.

    python counting_app.py BOOTSTRAP NAME PARTITIONS DIRECTORY worker --without-web

Its topics are NAME-input and NAME-output. Both have PARTITIONS partitions, as does the changelog. For each input
record, it sends the key's current count to the output. After each rebalance and table recovery, it writes its input
partitions to DIRECTORY/ready.json.

It uses Faust's at_least_once, so records with uncommitted offsets are counted again after a kill. The table is in
memory, and recovery reads the changelog from its start.
"""

import json
import sys
from pathlib import Path
from typing import Any

import faust
from faust.transport.drivers.aiokafka import Consumer, Transport

BOOTSTRAP, NAME = sys.argv[1:3]
PARTITIONS, DIRECTORY = int(sys.argv[3]), Path(sys.argv[4])
STANDS_STILL_S = 2.0


class SeekingConsumer(Consumer):
    """A Faust consumer that delivers no records while it seeks.

    Faust 0.15 resumes newly assigned partitions before it seeks. Records that are read in between would be counted
    twice or never.
    """

    async def perform_seek(self) -> None:
        """Seek after table recovery. Faust resumes the flow by itself afterwards."""
        self.stop_flow()
        await super().perform_seek()


class SeekingTransport(Transport):
    """A Faust transport that uses `SeekingConsumer`."""

    Consumer = SeekingConsumer


class CountingApp(faust.App):
    """A Faust application that writes ready.json after each rebalance."""

    def on_rebalance_end(self) -> None:
        """Write ready.json. Faust calls this last, when recovery is done and the partitions are resumed."""
        super().on_rebalance_end()
        ready = sorted(tp.partition for tp in self.consumer.assignment() if tp.topic == NAME + "-input")
        new = DIRECTORY / "ready.json.new"
        new.write_text(json.dumps(ready), "utf-8")
        new.rename(DIRECTORY / "ready.json")


app = CountingApp(
    NAME,
    broker=f"kafka://{BOOTSTRAP}",
    datadir=str(DIRECTORY),
    store="memory://",
    topic_partitions=PARTITIONS,
    topic_replication_factor=1,
    topic_disable_leader=True,
    table_standby_replicas=0,
    processing_guarantee="at_least_once",
    consumer_auto_offset_reset="earliest",
    broker_session_timeout=6.0,
    broker_heartbeat_interval=1.0,
    broker_commit_interval=0.5,
)
app.transport = SeekingTransport(app.conf.broker, app)
received = app.topic(NAME + "-input", key_type=bytes, value_type=bytes, key_serializer="raw", value_serializer="raw")
sent = app.topic(NAME + "-output", key_type=str, value_type=int)
counts = app.Table("counts", key_type=str, value_type=int, default=int, partitions=PARTITIONS)


@app.agent(received)
async def count(stream: Any) -> None:
    """Increment the count for each record's key."""
    async for event in stream.events():
        name = event.key.decode()
        counts[name] += 1
        await sent.send(key=name, value=counts[name])


@app.task
async def read_again() -> None:
    """Seek back when recovery stalls.

    Faust 0.15 drops changelog records that it fetches during a rebalance, and then waits for them forever (in about
    one rebalance in ten on Apache Kafka). It skips records that it has already applied.
    """
    recovery = app.tables.recovery
    before: dict[Any, int | None] = {}
    while not app.should_stop:
        await app.sleep(STANDS_STILL_S)
        now = {tp: recovery.active_offsets[tp] for tp in recovery.active_tps if tp in recovery.active_offsets}
        if recovery.in_recovery and recovery.need_recovery() and now == before:
            await app.consumer.seek_wait({tp: (-1 if offset is None else offset) + 1 for tp, offset in now.items()})
        before = now


if __name__ == "__main__":
    sys.argv[1:5] = []
    app.main()
