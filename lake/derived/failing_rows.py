"""Find the input row on which a table's query fails, by running the query on fewer and fewer rows.

Guarantees: the probes write nothing, and their results are never used. A device is named only if the query fails on its
rows alone. A command is advised only if the query works without the rows that it deletes.

Limits: a search takes at most `SEARCH_S_MAX`. It is not repeated while its row still fails, or after it has found
nothing for the same error. It looks at the first `_ROWS_MAX` devices, and as many rows of one.
"""

# ruff: noqa: S608 - the SQL is put together from constants and quoted names

import bisect
import glob
import logging
import re
import shlex
import time
from dataclasses import dataclass, replace
from functools import cached_property

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.protocol.fixed_phrases import NO_ZONE
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.protocol.time_units import us_to_datetime
from lake.derived.slicing import Slicer
from lake.derived.sources import Source
from lake.query.errors import QueryValueError, choose_query_remedy, summarize_error
from lake.tables.row_regions import format_time, time_literal
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.regions import Region

_log = logging.getLogger("edgewater.lake")

SEARCH_S_MAX = 20.0
_ROWS_MAX = 1_000_000
_CAST_SOURCE = re.compile(r" when casting from source column [^;]*")
"""DuckDB quotes the rewritten expression here, which would leave no room for the remedy."""
_REASON_CHARACTERS_MAX = 240
_TEXT_CHARACTERS_MAX = 420
"""The status cuts a problem at 500 characters, which include its times. A command that is cut would delete too much."""


@dataclass(frozen=True, slots=True)
class FailedQuery:
    """A SELECT `sql` that has raised `error`. It computes the results in `region`, and is not bound yet."""

    slicer: Slicer
    sql: str
    region: Region
    error: QueryValueError


@dataclass(frozen=True, slots=True)
class _Row:
    """The rows of a device at a time, and with a name if the inputs have names. Without a time, it is all its rows."""

    device: str
    time_us: int | None = None
    name: str | None = None

    def compare(self, operator: str) -> str:
        """Return SQL for the device's rows that are equal to this one (`=`), or not later (`<=`)."""
        condition = f"device = {quote_literal(self.device)}"
        if self.time_us is None:
            return condition
        if self.name is None:
            return f"{condition} AND ts {operator} {time_literal(self.time_us)}"
        return f"{condition} AND (ts, name) {operator} ({time_literal(self.time_us)}, {quote_literal(self.name)})"


class FailingRowFinder:
    """Explains the failures of one table, and remembers the outcome of its last search."""

    def __init__(self) -> None:
        self._row: _Row | None = None
        self._unexplained = ""

    def explain(self, query: FailedQuery) -> str:
        """Return the query's error with the device that causes it and a remedy, or else as it is."""
        error = str(query.error)
        if error == self._unexplained or NO_ZONE in error:
            return error

        probes = _Probes(query)
        try:
            if self._row is None or not probes.find_error(self._row.compare("<=")):
                self._row = probes.find_row()
            if self._row is not None:
                self._unexplained = ""
                return probes.describe(self._row)
        except RejectError as probe_error:
            _log.warning("the device on whose rows a query fails was not found: %s", probe_error)
        self._unexplained = error
        return error


class _Probes:
    """Runs a failed query on parts of its input. Methods raise RejectError if a probe fails for another reason."""

    def __init__(self, query: FailedQuery) -> None:
        self._query = query
        limits = query.slicer.limits
        timeout_s = min(limits.timeout_s or SEARCH_S_MAX, SEARCH_S_MAX)
        started_s = time.monotonic() if limits.started_s is None else limits.started_s
        self._slicer = query.slicer.with_limits(replace(limits, timeout_s=timeout_s, started_s=started_s))

        # Lookup tables stay whole.
        sources = query.slicer.plan.sources.values()
        self._sources = [source for source in sources if source.device and source.time]
        self._are_readings = all(_has_only_readings(source) for source in self._sources)

    @cached_property
    def _inputs(self) -> dict[str, Region]:
        return self._slicer.find_needed(self._query.region)

    def find_error(self, condition: str) -> str:
        """Return the error of the query on the rows that meet `condition`, or "" if it works."""
        slicer = self._slicer.with_filter([source.name for source in self._sources], condition)
        try:
            slicer.probe(slicer.bind(self._query.sql, self._inputs))
        except QueryValueError as error:
            return str(error)
        return ""

    def find_row(self) -> _Row | None:
        """Return the first row with which the query fails, or None if no single device makes it fail."""
        if not self._sources or self.find_error("false"):
            return None

        devices = self._list_distinct("device", "device IS NOT NULL")["device"]
        index = bisect.bisect_left(
            devices, True, key=lambda device: bool(self.find_error(f"device <= {quote_literal(device.as_py())}"))
        )
        if index == len(devices):
            return None

        whole_device = _Row(devices[index].as_py())
        if not self.find_error(whole_device.compare("=")):
            return None
        return self._narrow(whole_device)

    def _narrow(self, whole_device: _Row) -> _Row:
        """Return the device's first failing row. Earlier rows stay in each probe, since a difference needs them."""
        if not all(source.is_stream and source.time == "ts" for source in self._sources):
            return whole_device

        has_names = self._are_readings and not any(source.readings for source in self._sources)
        columns = f"epoch_us(ts) AS time_us, {'name' if has_names else 'NULL::VARCHAR'} AS name"
        rows = self._list_distinct(columns, whole_device.compare("="))

        def get_row(index: int) -> _Row:
            return _Row(whole_device.device, rows["time_us"][index].as_py(), rows["name"][index].as_py())

        index = bisect.bisect_left(
            range(rows.num_rows), True, key=lambda index: bool(self.find_error(get_row(index).compare("<=")))
        )
        return get_row(index) if index < rows.num_rows else whole_device

    def _list_distinct(self, columns: str, condition: str) -> pa.Table:
        selects = [
            f"SELECT {columns} FROM {quote_identifier(source.input_name)} WHERE {condition}" for source in self._sources
        ]
        sql = f"SELECT DISTINCT * FROM ({' UNION ALL '.join(selects)}) ORDER BY ALL LIMIT {_ROWS_MAX}"
        return self._slicer.run(self._slicer.bind(sql, self._inputs))

    def describe(self, row: _Row) -> str:
        # With several faulty devices, the query's own error may quote the value of another.
        reason = summarize_error(self.find_error(row.compare("<="))).removeprefix("the query failed: ")
        reason = _CAST_SOURCE.sub("", reason)
        text = f"the query fails on a row of device {row.device}: {reason[:_REASON_CHARACTERS_MAX]}"
        text += f"; {choose_query_remedy(reason)}, or delete"
        without_command = f"{text} the wrong readings with `edgewater devices delete-readings`"
        if row.time_us is None:
            return without_command

        is_only_cause = not self.find_error(f"({row.compare('=')}) IS NOT TRUE")
        with_command = f"{text} the reading: `{_format_deletion(row, row.time_us)}`"
        if is_only_cause and self._are_readings and len(with_command) <= _TEXT_CHARACTERS_MAX:
            return with_command

        others = "" if is_only_cause else ", and others fail too"
        return f"{without_command} (this one is from {format_time(row.time_us)}{others})"


def _has_only_readings(source: Source) -> bool:
    return {*source.tables} <= {READINGS, READINGS_TEXT}


def _format_deletion(row: _Row, time_us: int) -> str:
    """Return the command that deletes just this row."""
    start, end = (f"{us_to_datetime(bound):%Y-%m-%dT%H:%M:%S.%fZ}" for bound in (time_us, time_us + 1))
    words = ["edgewater", "devices", "delete-readings", glob.escape(row.device), "--from", start, "--to", end]
    if row.name is not None:
        words.append(f"--name={glob.escape(row.name)}")
    return shlex.join(words)
