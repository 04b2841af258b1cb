"""Invariants that must hold in every fault injection scenario.

`SnapshotWatch` runs during the faults. It checks that each snapshot is consistent and no older than the previous one.
`end_violations` runs after the pipeline has drained. It checks that the device ledgers, Kafka and the lake agree. Each
violation is reported as one sentence.

Limits: the final check holds all rows in memory and is meant for up to a million. The checks do not support devices
that skip sequence numbers because their spool is full.
"""

import contextlib
import math
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

import pyarrow.compute as pc
import pyarrow.parquet as pq

import lake
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES
from edgewater_server.operations.demo.verify import compare_with_ledgers
from lake.snapshot import unwrap_snapshot
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.kafka.client import LogClient

JOB = "readings"
SQL_EVERY = 10

_AGGREGATES = """
SELECT count(*) FILTER (raw.n IS DISTINCT FROM folded.count) AS counts,
       count(*) FILTER (raw.low IS DISTINCT FROM folded.min OR raw.high IS DISTINCT FROM folded.max) AS extremes,
       count(*) FILTER (abs(raw.total - folded.sum) > 1e-9 * (1 + abs(raw.total))) AS sums,
       coalesce(sum(raw.n), 0)::BIGINT AS rows, coalesce(sum(folded.count), 0)::BIGINT AS folded_rows
FROM (SELECT device, name, date_trunc('minute', ts) AS minute, count(*) AS n, sum(value) AS total,
             min(value) AS low, max(value) AS high FROM readings GROUP BY ALL) AS raw
FULL JOIN readings_1m AS folded USING (device, name, minute)
"""
_BATCHES = """
WITH batches AS (
    SELECT device, epoch, seq, count(*) AS n, count(DISTINCT row) AS different, max(row) AS last
    FROM readings GROUP BY ALL
), epochs AS (
    SELECT device, epoch, max(seq) AS highest, count(*) AS n FROM batches GROUP BY ALL
)
SELECT (SELECT count(*) FROM batches WHERE n <> different) AS doubled,
       (SELECT count(*) FROM batches WHERE different <= last) AS torn,
       (SELECT count(*) FROM epochs WHERE n <> highest) AS gaps,
       (SELECT count(*) FROM dead_letters) AS dead_letters,
       (SELECT count(*) FROM skipped) AS skipped
"""


def snapshot_violations(snapshot: lake.Snapshot) -> tuple[list[str], int]:
    """Return the inconsistencies within one snapshot, and its number of rows in `readings`."""
    if "readings" not in snapshot.tables:
        return [], 0
    (aggregates,) = snapshot.query(_AGGREGATES).arrow().to_pylist()
    (batches,) = snapshot.query(_BATCHES).arrow().to_pylist()
    where = f"snapshot of transaction {snapshot.transaction}"
    violations = []
    if aggregates["rows"] != aggregates["folded_rows"]:
        violations.append(
            f"{where}: readings has {aggregates['rows']} rows, "
            f"readings_1m counts {aggregates['folded_rows']}: one is ahead"
        )
    violations += [
        f"{where}: {name} of {aggregates[name]} minutes in readings_1m are not those of readings"
        for name in ("counts", "extremes", "sums")
        if aggregates[name]
    ]
    for name, text in (
        ("doubled", "batches have a row twice"),
        ("torn", "batches lack a row"),
        ("gaps", "epochs lack a batch before their last"),
        ("dead_letters", "dead letters, where no device sent anything wrong"),
        ("skipped", "skip records, where no device dropped anything"),
    ):
        if batches[name]:
            violations.append(f"{where}: {batches[name]} {text}")
    return violations, int(aggregates["rows"])


Batch = tuple[str, int, int]
Minute = tuple[str, str, int]
"""(device, name, minute in microseconds since 1970)."""


@dataclass(slots=True)
class _Summary:
    """A small summary of one file or a whole table, so that checking a snapshot reads only its new files."""

    minutes: dict[Minute, tuple[int, float, float, float]] = field(default_factory=dict)
    """The count, sum, minimum and maximum of each minute."""
    batches: dict[Batch, tuple[int, int, int]] = field(default_factory=dict)
    """The row count, the sum of row indexes and the highest row index, by (device, epoch, seq)."""
    epochs: dict[tuple[str, int], tuple[int, int]] = field(default_factory=dict)
    """The number of batches and the highest seq, by (device, epoch)."""

    @property
    def rows(self) -> int:
        return sum(aggregate[0] for aggregate in self.minutes.values())

    def merge(self, other: _Summary) -> None:
        """Merge the summary of another file into this one."""
        for minute, (n, total, low, high) in other.minutes.items():
            n0, total0, low0, high0 = self.minutes.get(minute, (0, 0.0, math.inf, -math.inf))
            self.minutes[minute] = (n0 + n, total0 + total, min(low0, low), max(high0, high))
        for batch, (n, indexes, last) in other.batches.items():
            n0, indexes0, last0 = self.batches.get(batch, (0, 0, -1))
            if not n0:
                batch_count, highest = self.epochs.get(batch[:2], (0, 0))
                self.epochs[batch[:2]] = (batch_count + 1, max(highest, batch[2]))
            self.batches[batch] = (n0 + n, indexes0 + indexes, max(last0, last))


def _summarize_file(path: str, table: str) -> _Summary:
    """Summarize one data file of `readings` or `readings_1m`."""
    if table == "readings_1m":
        rows = pq.read_table(path, columns=["device", "name", "minute", "count", "sum", "min", "max"]).to_pylist()
        summary = _Summary()
        for row in rows:
            minute = (row["device"], row["name"], _us(row["minute"]))
            summary.merge(_Summary({minute: (row["count"], row["sum"], row["min"], row["max"])}))
        return summary
    rows = pq.read_table(path, columns=["device", "name", "ts", "value", "epoch", "seq", "row"])
    minutes = rows.append_column("minute", pc.floor_temporal(rows["ts"], unit="minute"))
    by_minute = minutes.group_by(["device", "name", "minute"]).aggregate(
        [("value", "count"), ("value", "sum"), ("value", "min"), ("value", "max")]
    )
    by_batch = rows.group_by(["device", "epoch", "seq"]).aggregate([("row", "count"), ("row", "sum"), ("row", "max")])
    return _Summary(
        {
            (row["device"], row["name"], _us(row["minute"])): (
                row["value_count"],
                row["value_sum"],
                row["value_min"],
                row["value_max"],
            )
            for row in by_minute.to_pylist()
        },
        {
            (row["device"], row["epoch"], row["seq"]): (row["row_count"], row["row_sum"], row["row_max"])
            for row in by_batch.to_pylist()
        },
    )


def _us(moment: datetime) -> int:
    return round(moment.timestamp()) * 1_000_000


@dataclass(slots=True)
class SnapshotWatch:
    """Checks that each snapshot is consistent and keeps everything that earlier snapshots had.

    All files of a snapshot must exist with their recorded sizes. Each file is read once, and its summary is compared
    with the others at every new transaction. Every SQL_EVERY-th transaction is also checked with SQL over all rows.
    """

    snapshots: int = 0
    transactions: int = 0
    """The number of distinct transactions among the snapshots."""
    sql_checks: int = 0
    """The number of transactions that were checked with SQL."""
    rows: int = 0
    highest: dict[tuple[str, int], int] = field(default_factory=dict)
    """The last seq in the previous snapshot, by (device, epoch)."""
    _last: int = -1
    _versions: dict[str, int] = field(default_factory=dict)
    _files: dict[str, _Summary] = field(default_factory=dict)
    _totals: dict[str, tuple[set[str], _Summary]] = field(default_factory=dict)
    """The files of the previous snapshot and their summary, by table."""
    _listed: dict[str, tuple[int, dict[str, int]]] = field(default_factory=dict)
    """The previously checked version and the sizes of its files, by table."""

    def violations(self, snapshot: lake.Snapshot) -> list[str]:
        """Return the violations within `snapshot` and between it and earlier snapshots."""
        where = f"snapshot of transaction {snapshot.transaction}"
        violations = [f"{where}: {text}" for text in self._lost_files(snapshot)]
        self.snapshots += 1
        if violations or (snapshot.transaction == self._last and snapshot.versions == self._versions):
            return violations  # The files cannot be read, or have been checked already.
        if self.transactions % SQL_EVERY == 0:
            violations += snapshot_violations(snapshot)[0]
            self.sql_checks += 1
        raw, changed = self._summarize_table(snapshot, "readings")
        if unwrap_snapshot(snapshot).minutes_are_view:
            aggregates = raw  # They are the same files. The checks with SQL compare the view's rows.
            if stored := unwrap_snapshot(snapshot).as_stored().files("readings_1m"):
                violations.append(f"{where}: readings_1m is a view, but has the files {stored}")
        else:
            aggregates, _ = self._summarize_table(snapshot, "readings_1m")
        violations += [f"{where}: {text}" for text in _disagreements(raw, aggregates, changed)]
        if snapshot.transaction < self._last:
            violations.append(f"{where} came after that of {self._last}")
        if raw.rows < self.rows:
            violations.append(f"{where} has {raw.rows} rows, the one before had {self.rows}")
        for table, version in self._versions.items():
            if snapshot.versions.get(table, -1) < version:
                violations.append(
                    f"{where}: table {table} went from version {version} to {snapshot.versions.get(table)}"
                )
        self.transactions += 1
        self.highest = {key: highest for key, (_, highest) in raw.epochs.items()}
        self.rows, self._last, self._versions = raw.rows, snapshot.transaction, snapshot.versions
        return violations

    def _lost_files(self, snapshot: lake.Snapshot) -> Iterator[str]:
        """Yield a message for each file of any table that is missing or has changed since it was added."""
        for table, version in snapshot.versions.items():
            if self._listed.get(table, (-1, {}))[0] != version:
                sizes = unwrap_snapshot(snapshot).file_list(table)["size_bytes"].to_pylist()
                self._listed[table] = version, dict(zip(snapshot.files(table), sizes, strict=True))
            for path, size in self._listed[table][1].items():
                try:
                    actual_size = Path(path).stat().st_size
                except FileNotFoundError:
                    yield f"{path} is gone"
                    continue
                if actual_size != size:
                    yield f"{path} has {actual_size} bytes, the table says {size}"

    def _summarize_table(self, snapshot: lake.Snapshot, table: str) -> tuple[_Summary, Iterable[Batch]]:
        """Return the summary of all files of the table, and the batches in its new files."""
        paths = set(snapshot.files(table) if table in snapshot.tables else ())
        before, total = self._totals.get(table, (set(), _Summary()))
        if not before <= paths:  # Files were merged, and a summary cannot subtract them.
            before, total = set(), _Summary()
        for path in paths - before:
            if path not in self._files:
                self._files[path] = _summarize_file(path, table)
            total.merge(self._files[path])
        self._totals[table] = paths, total
        return total, [batch for path in paths - before for batch in self._files[path].batches]


def _disagreements(raw: _Summary, aggregates: _Summary, changed: Iterable[Batch]) -> Iterator[str]:
    if raw.rows != aggregates.rows:
        yield f"readings has {raw.rows} rows, readings_1m counts {aggregates.rows}: one is ahead"
    for minute in raw.minutes.keys() | aggregates.minutes.keys():
        left, right = raw.minutes.get(minute), aggregates.minutes.get(minute)
        if left is None or right is None or (left[0], *left[2:]) != (right[0], *right[2:]):
            yield f"minute {minute}: readings say {left}, readings_1m says {right}"
        elif not math.isclose(left[1], right[1], rel_tol=1e-9, abs_tol=1e-9):
            yield f"minute {minute}: sum {left[1]} in readings, {right[1]} in readings_1m"
    for batch in changed:
        n, indexes, last = raw.batches[batch]
        if n != last + 1 or indexes != last * (last + 1) // 2:
            yield f"batch {batch} has {n} rows up to {last}: doubled, or not whole"
    for key, (batch_count, highest) in raw.epochs.items():
        if batch_count != highest:
            yield f"epoch {key} has {batch_count} batches up to {highest}"


@dataclass(frozen=True, slots=True)
class LogFacts:
    """The result of deduplicating the message log independently of the product's processes.

    It has each partition's next offset and deduplication state, and the acknowledged seq by (device, epoch).
    """

    ends: Mapping[int, int]
    dedups: Mapping[int, PartitionDedup]
    acknowledgements: Mapping[tuple[str, int], int]


def log_facts(bootstrap_servers: str) -> LogFacts:
    """Read and deduplicate the whole message log, without using any checkpoint."""
    with contextlib.closing(LogClient(bootstrap_servers, client_id="edgewater-checker")) as client:
        tables = client.tables()
        assert tables is not None, "the log has no shard table"
        dedups, ends = {}, {}
        for number in range(client.partition_count(LOG_BATCHES)):
            start, end = client.offsets(LOG_BATCHES, number)
            assert start == 0, f"{LOG_BATCHES}/{number} begins at {start}: it cannot be folded from its beginning"
            dedup = dedups[number] = PartitionDedup(number, tables[0].partitions)
            for record in client.read(LOG_BATCHES, number, 0, end):
                header, body = try_decode_header(record.value)
                marker = header is not None and not header.device
                dedup.apply(record.offset, record.append_time_ms, header, bytes(body) if marker else b"")
            ends[number] = end
    acknowledgements = {key: state.acknowledged for dedup in dedups.values() for key, state in dedup.epochs().items()}
    return LogFacts(ends, dedups, acknowledgements)


def spool_epochs(spool: Path) -> dict[int, tuple[int, int]]:
    """Return the last trimmed seq and the last seq in the ledger, by epoch."""
    connection = sqlite3.connect(f"file:{spool}?mode=ro", uri=True)
    try:
        last = dict(connection.execute("SELECT epoch, max(seq) FROM ledger GROUP BY epoch").fetchall())
        trimmed = dict(connection.execute("SELECT epoch, watermark FROM epochs").fetchall())
    finally:
        connection.close()
    return {epoch: (int(trimmed.get(epoch, 0)), int(last.get(epoch, 0))) for epoch in {*last, *trimmed}}


@dataclass(frozen=True, slots=True)
class FinalCheck:
    """The result of the final check: the violations, and the number of rows accepted and stored exactly once."""

    violations: tuple[str, ...]
    accepted: int
    landed_once: int


def end_violations(spools: Mapping[str, Path], directory: Path, log: LogFacts) -> FinalCheck:
    """Compare the ledgers of `spools` (by device), the log and the lake. Call this after everything has drained."""
    violations: list[str] = []
    comparison = compare_with_ledgers(spools.values(), directory)
    if not comparison.equal or comparison.dropped:
        violations.append(f"ledgers and lake differ: {comparison}")
    with lake.open(directory) as data_lake:
        in_snapshot, _ = snapshot_violations(data_lake.snapshot())
        violations += in_snapshot
        heads = {number: data_lake._commits.read_position(JOB, number) for number in log.ends}
    for number, end in log.ends.items():
        head = heads[number]
        if head.offset > end:
            violations.append(f"partition {number}: the lake is at offset {head.offset}, the log ends at {end}")
        elif head.offset < end:
            violations.append(f"partition {number}: the lake is at offset {head.offset} of {end} though all is drained")
        elif head.state and PartitionDedup.from_bytes(head.state).to_bytes() != log.dedups[number].to_bytes():
            violations.append(f"partition {number}: the lake's dedup state differs from that of the log's records")
    for device, spool in spools.items():
        violations += _spool_violations(device, spool_epochs(spool), log.acknowledgements)
    return FinalCheck(tuple(violations), comparison.accepted, comparison.landed_once)


def _spool_violations(
    device: str, epochs: Mapping[int, tuple[int, int]], acknowledgements: Mapping[tuple[str, int], int]
) -> Iterable[str]:
    for epoch, (trimmed, last) in epochs.items():
        durable = acknowledgements.get((device, epoch), 0)
        if trimmed > durable:
            yield f"{device} trimmed epoch {epoch} up to {trimmed}, the log has it up to {durable}"
        if last > durable:
            yield f"{device} accepted epoch {epoch} up to {last}, the log has it up to {durable} though all is drained"
