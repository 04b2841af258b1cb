"""Run imports and undos through real spools and the worker's micro-batches into a lake, without processes or a network.

The worker reads the log only when somebody waits for it, so rows are usually still on their way.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import lake
from edge_agent.cli.import_files import default_device_name
from edge_agent.file_import.imports.import_history import ImportRequest, plan_query
from edge_agent.file_import.imports.import_run import ImportCounts, Importer, UndoCounts
from edge_agent.file_import.imports.import_store import ImportEntry, ImportStore
from edge_agent.settings import AgentSettings
from edge_agent.spool.inspection import find_spool_folders
from edge_agent.spool.spool import read_ledger
from edgewater import limits
from edgewater.file_formats import FileOptions, FileSource, Question
from edgewater.protocol import columns, wire
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.imported_rows import DeviceCorrections, RowKey, RowRange, SeriesKey, Sessions
from edgewater.protocol.names import new_epoch
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.devices.import_deletion import LakeImportedRows
from lake.file_tables.file_rows import QueryRows
from lake.tables.aggregate import add_minutes
from lake.tables.staging import PositionUpdate
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.job import Job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from tests.support.fakes.replay_harness import DirectSenderPool

Row = tuple[str, str, int, Any]
"""A device, a name, a time in microseconds and a value."""


class _WaitedRows(LakeImportedRows):
    def __init__(self, harness: ImportHarness) -> None:
        super().__init__(open_commits(harness.directory / "lake"))
        self._harness = harness

    def wait_for(self, sessions: Sessions, timeout_s: float) -> list[str]:
        if self._harness.is_worker_running:
            self._harness.run_worker()
        return super().wait_for(sessions, 0)


class ImportHarness:
    """A stack's directory with an import store and a lake."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.clock = ManualClock()
        self.jobs = [default_job]
        self.has_lake = self.is_worker_running = self.is_committing = True
        self.die_at, self.die_after = 0, False
        self.warnings: list[str] = []
        self._log: list[ConsumedRecord] = []
        self._logged: Counter[Path] = Counter()
        self._dedups: dict[str, PartitionDedup] = {}
        self._live_epoch = new_epoch(self.clock.time_us() + 86_400_000_000, 1, 0)
        self._live_seqs: Counter[str] = Counter()
        self._create_lake()

    def _create_lake(self) -> None:
        self.lake = open_commits(self.directory / "lake", True)

    def _open_rows(self) -> Any:
        return _WaitedRows(self)

    @contextmanager
    def _open_importer(self) -> Iterator[Importer]:
        state, settings = self.directory / "import", AgentSettings(ledger=True)
        pool = DirectSenderPool(state / "devices", settings, 30.0, self.clock)
        pool.die_at, pool.die_after = self.die_at, self.die_after
        self.clock.advance(1.0)
        importer = Importer(
            state, settings, 30.0, self.clock, pool, lambda: self._open_rows() if self.has_lake else None
        )
        with closing(importer):
            yield importer
            self.warnings = importer.deletions.list_warnings()

    def run_import(
        self,
        path: Path,
        overlap: str = "",
        device: str = "pump",
        source: FileSource | None = None,
        gateway: str = "",
        project_zone: str = "UTC",
        **options: Any,
    ) -> ImportCounts | Question:
        with self._open_importer() as importer:
            request = ImportRequest(
                path=path,
                device=device or default_device_name(path),
                named=bool(device),
                gateway=gateway,
                options=FileOptions(**options),
                project_zone=project_zone,
                again=overlap == "again" and not importer.had_backlog,
                replace=overlap == "replace",
                open_source=lambda _: source,
            )
            planned = importer.plan(request)
            if isinstance(planned, Question):
                return planned
            is_done = planned.record.finished
            result = ImportCounts() if is_done else importer.import_file(planned, path, path.name, {}, overlap)
            importer.finish()
        return result

    def run_query_import(self, sql: str, overlap: str = "", **zones: str) -> ImportCounts | Question:
        with self._open_importer() as importer:
            result = importer.import_file(plan_query(sql, QueryRows(sql, **zones)), Path("query"), "query", {}, overlap)
            importer.finish()
        return result

    def undo(self, import_id: int) -> UndoCounts | None:
        """Undo an import, and return what the user was asked to confirm, if anything."""
        confirmed: list[UndoCounts] = []
        with self._open_importer() as importer:
            importer.undo(import_id, lambda _, counts: confirmed.append(counts))
        return confirmed[0] if confirmed else None

    def list_imports(self) -> list[ImportEntry]:
        with closing(ImportStore(self.directory / "import")) as store:
            return store.list_imports()

    def append(self, message: bytes) -> None:
        """Append a message to the log."""
        self._log.append(ConsumedRecord(0, len(self._log), self.clock.time_us() // 1000, message))

    def send_live(self, *rows: Row) -> None:
        """Store readings as if their devices had sent them."""
        for device, name, ts_us, value in rows:
            if isinstance(value, str):
                stream, values = "readings_text", columns.string_column("value", [value])
            else:
                stream, values = "readings", columns.float_column("value", [value])
            body = wire.encode_columns(
                [columns.timestamp_column("ts", [ts_us]), columns.string_column("name", [name]), values]
            )
            self._live_seqs[device] += 1
            seq = self._live_seqs[device]
            self.append(wire.encode_batch(body, device=device, epoch=self._live_epoch, seq=seq, rows=1, stream=stream))
        self.run_worker()

    def delete_live(self, device: str) -> None:
        """Delete a device's live readings in a transaction, of which the importer is not notified."""
        with lake.open(self.directory / "lake") as data_lake, data_lake.transaction() as transaction:
            for table in ("readings", "readings_text"):
                transaction.delete(table, f"device = '{device}' AND function IS NULL")

    def run_worker(self) -> None:
        """Move the spools' batches to the log, and process it."""
        for folder in find_spool_folders(self.directory / "import" / "devices"):
            for message in [*read_ledger(folder)][self._logged[folder] :]:
                self.append(message)
                self._logged[folder] += 1
        for job in self.jobs:
            dedup = self._dedups.setdefault(job.name, PartitionDedup(0, [0] * limits.SHARDS))
            if records := self._log[dedup.next_offset :]:
                self._write(job, process_micro_batch(job, {0: dedup}, {0: records}, PhaseTimer()).appends, dedup)

    def _write(self, job: Job, appends: Mapping[str, Any], dedup: PartitionDedup) -> None:
        position = PositionUpdate(
            job=job.name,
            partition=0,
            origin_transaction=self.lake.read_position(job.name, 0).transaction,
            offset=dedup.next_offset,
            topic_id="log",
            last_record_crc=None,
            state=dedup.to_bytes(),
        )
        if self.is_committing:
            self.lake.write(add_minutes(appends), [position])
        else:
            assert self.lake.expose_uncommitted(appends, [position])

    def query(self, sql: str) -> list[tuple[Any, ...]]:
        self.run_worker()
        return [tuple(row.values()) for row in self.lake.snapshot().query(sql).dicts()]

    def rows(self) -> Counter[Row]:
        """Return all readings, and check that the minutes agree with them."""
        numbers, texts = (
            self.query(f"SELECT device, name, epoch_us(ts), value FROM {table}")
            for table in ("readings", "readings_text")
        )
        minutes = self.query("SELECT device, name, epoch_us(minute), count FROM readings_1m")
        expected = Counter((device, name, ts_us - ts_us % 60_000_000) for device, name, ts_us, _ in numbers)
        assert {row[:3]: row[3] for row in minutes} == expected
        return Counter([*numbers, *texts])

    def dead_letters(self) -> Counter[str]:
        return Counter(payload.decode() for (payload,) in self.query("SELECT payload FROM dead_letters"))


class MemoryImportHarness(ImportHarness):
    """A harness with a list in place of the lake, which is much faster. It is its own `ImportedRows`."""

    def _create_lake(self) -> None:
        self._rows: list[tuple[str, str, str, RowKey]] = []

    def _open_rows(self) -> Any:
        return self

    def _write(self, job: Job, appends: Mapping[str, Any], dedup: PartitionDedup) -> None:
        for table in appends:
            for row in appends[table].to_pylist():
                if table == "dead_letters":
                    key = row["reason"], int(row["topic"].rpartition(":")[2]), row["payload"].decode()
                else:
                    key = row["name"], round(row["ts"].timestamp()) * 1_000_000, row["value"]
                self._rows.append((row.get("function_version") or row["reason"][-17:-1], row["device"], table, key))

    def rows(self) -> Counter[Row]:
        self.run_worker()
        return Counter((device, *key) for _, device, table, key in self._rows if table != "dead_letters")

    def dead_letters(self) -> Counter[str]:
        self.run_worker()
        return Counter(str(key[2]) for _, _, table, key in self._rows if table == "dead_letters")

    def wait_for(self, sessions: Sessions, timeout_s: float) -> list[str]:
        # Only the batches that were asked for are certain to have arrived.
        landed = self._dedups[default_job.name].epochs() if self._dedups else {}
        if any(key not in landed or landed[key].acknowledged < seq for key, seq in sessions.items()):
            self.run_worker()
        return []

    def delete(self, ranges: Mapping[RowRange, Counter[RowKey]]) -> None:
        for (*source, first, last), rows_to_keep in ranges.items():
            for row in [row for row in self._rows if [*row[:3]] == source and first <= row[3][1] <= last]:
                rows_to_keep[row[3]] -= 1
                if rows_to_keep[row[3]] < 0:
                    self._rows.remove(row)

    def send_live(self, *rows: Row) -> None:
        for device, name, ts_us, value in rows:
            table = "readings_text" if isinstance(value, str) else "readings"
            self._rows.append(("live", device, table, (name, ts_us, value)))

    def delete_live(self, device: str) -> None:
        self._rows = [row for row in self._rows if row[:2] != ("live", device)]

    def read_cutoff(self, table: str) -> int:
        return 0

    def count_live(self, table: str, periods: Mapping[SeriesKey, tuple[int, int]]) -> dict[SeriesKey, int]:
        times = {series: range(first, last + 1) for series, (first, last) in periods.items()}
        return {series: keys.total() for series, keys in self.read_live(table, times).items()}

    def read_live(self, table: str, times: Mapping[SeriesKey, Sequence[int]]) -> dict[SeriesKey, Counter[RowKey]]:
        live: dict[SeriesKey, Counter[RowKey]] = {}
        for tag, device, stream, key in self._rows:
            if (tag, stream) == ("live", table) and key[1] in times.get((device, key[0]), ()):
                live.setdefault((device, key[0]), Counter())[key] += 1
        return live

    def read_corrections(self, devices: Iterable[str]) -> dict[str, DeviceCorrections]:
        return {}

    def check_deletable(self, ranges: Sequence[RowRange]) -> None:
        """Nothing expires."""

    def list_frozen_tables(self, first_us: Mapping[str, int]) -> list[str]:
        return []

    def list_unreachable_tables(self) -> list[str]:
        return []

    def close(self) -> None:
        """There is nothing to close."""
