"""Run a product process with parts of the delivery guarantee removed, as a baseline for `guarantee.py`.

python benchmarks/support/without.py sync,watermark,transaction -c IGNORED agent run ...
python benchmarks/support/without.py sync -c IGNORED log run ...

sync          No fsync is made, and SQLite's `synchronous` is off.
watermark     The agent trims its spool on the broker's PUBACK, and the bridge sends no acknowledgements.
transaction   The worker appends directly to each Delta log, without transaction records, leases or snapshots.
"""

# ruff: noqa: SLF001 - it takes out what the product keeps private

from __future__ import annotations

import os
import runpy
import sqlite3
import sys
from collections import deque
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

PARTS = ("sync", "watermark", "transaction")


class _Unsynced(sqlite3.Connection):
    def execute(self, sql: str, *arguments: Any) -> sqlite3.Cursor:
        return super().execute("PRAGMA synchronous = OFF" if "PRAGMA synchronous" in sql else sql, *arguments)


def take_out_sync() -> None:
    """Call this before the product is imported."""
    connect = sqlite3.connect
    sqlite3.connect = lambda *arguments, **named: connect(*arguments, factory=_Unsynced, **named)
    os.fsync = os.fdatasync = lambda _descriptor: None


def take_out_acknowledgement() -> None:
    """In the agent and in the bridge."""
    from edge_agent.uplink.mqtt_connection import SendQueueReady, UplinkConnection
    from edge_agent.uplink.sender import Sender

    on_publish = UplinkConnection._on_publish
    apply_pubacks = Sender._apply_pubacks

    def wake_sender(self: Any, *arguments: Any) -> None:
        on_publish(self, *arguments)
        self._deliver(SendQueueReady(self))

    def trim_on_pubacks(self: Any) -> None:
        apply_pubacks(self)
        window = self.send_window
        for session in window._ordered:
            while session.in_flight and session.in_flight[0].number <= window.received_number:
                seq = session.in_flight[0].seq_last
                window._acknowledge(session, seq, self._clock.monotonic_s())
                self._trimmer.acknowledged[session.epoch] = seq
                self.delivery.on_batches_acknowledged()

    UplinkConnection._on_publish = wake_sender
    Sender._apply_pubacks = trim_on_pubacks


def take_out_acknowledgement_of_the_bridge() -> None:
    """A device's hello is answered; after that it hears nothing."""
    from stream_jobs.bridge.service import BridgeService

    def forgotten(self: Any) -> None:
        for partition in range(self._bridge_log.partition_count):
            bridge = self._bridge_log.get_partition_state(partition)
            if bridge is not None:
                bridge.progressed.clear()

    BridgeService._collect_progress = forgotten


def take_out_transaction() -> None:
    """In the worker: files as before; then an append to each table's Delta log, by deltalake, when the step applies."""
    from lake.commits import Commits
    from lake.stores import paths
    from lake.tables.delta import DeltaLog

    numbers = iter(range(1, 1 << 62))
    waiting: deque[tuple[int, Any]] = deque()
    tables: dict[str, tuple[Any, DeltaLog]] = {}

    def commit(_self: Any, prepared: Any) -> int:
        number = next(numbers)
        waiting.append((number, prepared.decision))
        return number

    def publish(self: Any) -> int:
        last = 0
        while waiting:
            last, decision = waiting.popleft()
            for name, change in decision.changes.items():
                if change.schema:
                    log = DeltaLog(self.storage, paths.table_folder(name), self.lake_id, 3600)
                    log.start_from(-1)
                    tables[name] = change.schema, log
                columns, log = tables[name]
                log.commit(columns, {last: change}, last, self.clock.time_us() // 1000)
        return last

    def prepare(self: Any, appends: Any, links: Any = (), **named: Any) -> Any:
        from lake.tables.staging import stage

        known = {name: columns for name, (columns, _) in tables.items()}
        return stage(self.storage, paths.new_staging(0), known, appends, links, named.get("removals") or {})

    Commits.prepare = prepare
    Commits.commit = commit
    Commits.publish = publish


def main() -> None:
    """Take the named parts out, and be that process."""
    parts, how, what, *arguments = sys.argv[1:]
    chosen = [part for part in parts.split(",") if part]
    if "sync" in chosen:
        take_out_sync()
    if "watermark" in chosen and arguments[:1] == ["agent"]:
        take_out_acknowledgement()
    if "watermark" in chosen and arguments[:1] == ["bridge"]:
        take_out_acknowledgement_of_the_bridge()
    if "transaction" in chosen and arguments[:1] == ["worker"]:
        take_out_transaction()
    if how == "-m":
        sys.argv = [what, *arguments]
        runpy.run_module(what, run_name="__main__", alter_sys=True)
    else:
        from edgewater.cli.main import main as edgewater

        sys.argv = ["edgewater", *arguments]
        sys.exit(edgewater())


if __name__ == "__main__":
    main()
