"""A plan: how the rows of a query's result depend on the times and devices of the rows that it reads.

Each place where the query reads a table is a *scan*. A scan's *reach* is a sequence of steps that leads from a range of
result times to the range of input times that those results depend on. Read backwards, it leads from changed input to
the results that are no longer valid. `planner.py` builds plans, and `slicing.py` uses them.
"""

import hashlib
from dataclasses import dataclass, replace

from lake.derived.macro_versions import list_macro_versions
from lake.derived.sources import Source
from lake.snapshots.wide_view import WideColumn

HOUR_US = 3_600_000_000
DAY_US = 24 * HOUR_US


@dataclass(frozen=True, slots=True)
class Shift:
    """A result at time t depends on input from t + `low` to t + `high`, both included.

    `window` is the length that the user wrote, without the margins for time zones.

    `lookback` is a further time before `low`, whose rows only decide which of the later ones count. It is read and
    watched for changes. But retention need not keep it, so it moves no horizon, and is no part of a plan's shape.
    """

    low: int
    high: int
    window: int = 0
    lookback: int = 0


@dataclass(frozen=True, slots=True)
class Neighbors:
    """A result also depends on neighboring rows of its partition, however far away they are.

    Attributes:
        rows: A SELECT of the rows among which neighbors are found. Its columns are the partition's `key0`, `key1` and
            so on, `time`, and `device`.
        keys: The number of key columns.
        device_scans: The scans whose device is the column `device`.
        before: How many earlier rows a result depends on.
        after: How many later rows it depends on.
        gap: For a session window, the longest pause within a session. `before` and `after` are then 0.
        probe: For an ASOF join, a SELECT like `rows` of the rows that look for a neighbor. Otherwise it equals `rows`.
        siblings: How many of the later steps of the reach are other windows of the same SELECT. They read the same
            rows as this one. Any further step means that those rows are computed from other times.
        filtered_source: The source of which `rows` is a plain selection, so that a new row never takes another out of
            it. It is empty for any other SELECT.
    """

    rows: str
    probe: str
    keys: int
    device_scans: frozenset[int]
    before: int = 0
    after: int = 0
    gap: int | None = None
    siblings: int = 0
    filtered_source: str = ""


Reach = tuple[Shift | Neighbors, ...]


def sum_shifts(reach: Reach) -> Shift:
    """Return the constant part of a reach."""
    shifts = [step for step in reach if isinstance(step, Shift)]
    return Shift(
        sum(step.low for step in shifts), sum(step.high for step in shifts), sum(step.window for step in shifts)
    )


@dataclass(frozen=True, slots=True)
class Scan:
    """One place where a query reads `source`.

    `reach` is None if a result can depend on rows of any time. `by_device` says that the results of a device depend
    only on that device's rows.
    """

    number: int
    source: Source
    reach: Reach | None
    by_device: bool

    @property
    def neighbors(self) -> list[Neighbors]:
        return [step for step in self.reach or () if isinstance(step, Neighbors)]


@dataclass(frozen=True, slots=True)
class Plan:
    """The plan for computing parts of a query's result.

    Attributes:
        sql: The query with its views and CTEs expanded. It reads each source under `Source.input_name`.
        time: The result column that regions refer to, or None if no column bounds the input times.
        device: The result column that holds the device, or None.
        columns: The names of the result's columns, or of all input columns if the planner cannot tell.
        full_refresh_reason: Why any change makes the engine recompute all times. It is empty for an incremental plan.
        stored_shape: The value of `shape`, if it does not follow from the scans.
        remedy: For a full refresh, the rewrite that would bound it (see `remedies.py`).
        unguarded_sql: `sql` without the checks that only a part of the results needs, if it has any.
        device_tables: If the query joins the view `devices` only to the devices of some tables, those tables.
        timezone: The zone in which `sql` runs (see `local_plans.py`).
        has_local_dates: Whether `time` may be a date, which that zone would compare by its own midnight.
    """

    sql: str
    scans: tuple[Scan, ...]
    time: str | None
    device: str | None
    columns: tuple[str, ...]
    full_refresh_reason: str = ""
    stored_shape: str = ""
    remedy: str = ""
    unguarded_sql: str = ""
    device_tables: frozenset[str] = frozenset()
    timezone: str = "UTC"
    has_local_dates: bool = False

    @property
    def sources(self) -> dict[str, Source]:
        return {scan.source.name: scan.source for scan in self.scans}

    @property
    def tables(self) -> list[str]:
        """The lake's tables that the query depends on."""
        return sorted({table for scan in self.scans for table in scan.source.tables})

    @property
    def reads(self) -> list[str]:
        """The tables and built-in views that the query's SQL needs."""
        # The SELECT of `wide` is part of the plan. Building the view as well would take as long again.
        names = [name for name, source in self.sources.items() if not source.readings]
        return [*dict.fromkeys((*names, *self.tables))]

    @property
    def device_inputs(self) -> frozenset[str]:
        """The sources of which the results with one value in the column `device` need only that device's rows."""
        if self.device != "device":
            return frozenset()
        return frozenset(self.sources) - {scan.source.name for scan in self.scans if not scan.by_device}

    @property
    def missing(self) -> list[str]:
        """The sources that do not exist yet."""
        return [name for name, source in self.sources.items() if source.is_missing]

    @property
    def readings(self) -> tuple[WideColumn, ...]:
        """The columns of `wide` that the query may use, and those of the same reading, which affect their names."""
        columns = [column for source in self.sources.values() for column in source.readings]
        text = self._list_names()
        used = {column.reading.lower() for column in columns if column.name.lower() in text}
        return tuple(column for column in columns if column.reading.lower() in used)

    @property
    def window(self) -> int:
        """The length of the longest window over a stream."""
        streams = [scan for scan in self.scans if scan.source.is_stream]
        return max((sum_shifts(scan.reach or ()).window for scan in streams), default=0)

    @property
    def is_merged_on_read(self) -> bool:
        """Whether recomputing the changed results is cheap enough to do for every query."""
        # Each window counts alone, so that a day of ten-minute means is still a window of a day.
        steps = [step for scan in self.scans if scan.source.is_stream for step in scan.reach or ()]
        return not self.full_refresh_reason and all(step.window <= DAY_US for step in steps if isinstance(step, Shift))

    @property
    def fingerprint(self) -> str:
        """A value that changes whenever stored results of this plan can differ from those of an earlier one."""
        inputs = [(source.name, source.time, source.device, source.version) for source in self.sources.values()]
        if self.timezone != "UTC":
            inputs.append(("time zone", None, None, self.timezone))
        if any(source.children for source in self.sources.values()):
            inputs.append(("inherited", None, None, ""))  # In the results of earlier releases, children have no site.
        inputs += [(macros, None, None, str(version)) for macros, version in list_macro_versions(self.sql)]

        text = self._list_names()
        types = [
            (name, kind)
            for source in self.sources.values()
            for name, kind in zip(source.columns, source.types, strict=False)
            if name.lower() in text
        ]
        return _digest((self.sql, self.columns, inputs, types, self._digest_reaches()))

    @property
    def shape(self) -> str:
        """A value that changes with `windows`, and with the rows among which neighbors are found.

        Earlier releases have stored only this value, so it must stay the same for the same query.
        """
        return self.stored_shape or self._digest_reaches()

    @property
    def windows(self) -> str:
        """A value that changes with the windows, and so with the meaning of a horizon."""
        reaches = set()
        for scan in self.scans:
            if scan.reach is not None:
                shifts = sorted((step.low, step.high) for step in scan.reach if isinstance(step, Shift))
                sessions = [step.rows for step in scan.neighbors if step.gap is not None]
                reaches.add(repr((scan.source.name, shifts, sessions)))
        return _digest((self.time, sorted(reaches)))

    @property
    def carry(self) -> str:
        """A value that changes with the rows that have to be carried over a horizon."""
        return _digest(sorted({(step.rows, step.before) for scan in self.scans for step in scan.neighbors}))

    def _digest_reaches(self) -> str:
        reaches = {
            (scan.source.name, *((step.low, step.high) if isinstance(step, Shift) else step.rows for step in reach))
            for scan in self.scans
            if (reach := scan.reach) is not None
        }
        return _digest((self.time, sorted(map(repr, reaches))))

    def without_reach(self, reason: str) -> Plan:
        """Return a plan that recomputes the whole table after every change."""
        scans = tuple(replace(scan, reach=None, by_device=False) for scan in self.scans)
        sql = self.unguarded_sql or self.sql
        return replace(self, sql=sql, scans=scans, time=None, device=None, full_refresh_reason=reason, stored_shape="")

    def with_version(self, source: str, version: str) -> Plan:
        """Return the plan with another version of one source."""
        changed = replace(self.sources[source], version=version)
        scans = tuple(replace(scan, source=changed) if scan.source.name == source else scan for scan in self.scans)
        return replace(self, scans=scans)

    def _list_names(self) -> str:
        """Return a lower-case text that contains the name of every input column that the query uses."""
        return " ".join((self.sql, *self.columns)).lower().replace('""', '"')


def _digest(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()[:16]
