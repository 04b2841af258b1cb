"""Keep the dead letters of a stateful step equal to its failures.

A dead letter is an outcome of its row, as a result is. Whenever the results of a key are replaced, by a rerun or after
a late or deleted row, the same transaction replaces the dead letters of those rows.

Releases up to ce631682 stored neither the step, the key nor the row's time. These are read from the reason and payload.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec
import pyarrow as pa

from edgewater.protocol.fixed_phrases import RESULT_REASON_PREFIX, format_result_prefix, format_step_prefix
from edgewater.protocol.streams import DEAD_LETTERS, ROW_KEY_COLUMN
from lake.dead_letters.search import WITH_IDS_SQL
from lake.refresh.replacement import Replacement
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import parse_predicate
from lake.staging.row_deletion import plan_deletion
from lake.tables import schema
from lake.tables.sql_quoting import quote_literal
from lake.transaction_log.regions import BEFORE_ALL, Span, merge_spans
from stream_jobs.jobs.job import REASON_CHARACTERS_MAX
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN

from .failures import encode_payload, find_origin
from .protocol import Failure
from .results import Range
from .row_labels import KEY, TIME
from .step_input import StepInput, make_relation

_INPUT_ROWS_SHOWN = 3
_IS_RESULT_SQL = f"starts_with(reason, {quote_literal(RESULT_REASON_PREFIX)})"
_IDENTITY_COLUMNS = ("job", ROW_KEY_COLUMN, ROW_TS_COLUMN, "payload", "reason")


@dataclass(frozen=True, slots=True)
class LetterEdit:
    """Delete the dead letters that match `condition`, and append `appended`, of which `new` were not there before."""

    appended: pa.Table
    new: int
    condition: str = ""


def combine_letter_edits(snapshot: InternalSnapshot, edits: Sequence[LetterEdit]) -> Replacement:
    """Return one change for the edits of several steps, whose dead letters may share a file."""
    columns = snapshot.columns(DEAD_LETTERS)
    conditions = [parse_predicate(DEAD_LETTERS, edit.condition, (), columns) for edit in edits if edit.condition]
    removal = None
    if conditions and (deletion := plan_deletion(snapshot, DEAD_LETTERS, conditions)) is not None:
        removal = deletion.removal

    parts = [edit.appended for edit in edits if edit.appended.num_rows]
    appended = pa.concat_tables(parts) if parts else None
    return Replacement(appended, removal)


class StepLetters:
    """The dead letters of the step of `source`, in its snapshot. `job` is the job's id."""

    def __init__(self, source: StepInput, job: str) -> None:
        self._source = source
        self._job = job
        self._has_files = DEAD_LETTERS in source.snapshot.tables and bool(source.snapshot.files(DEAD_LETTERS))
        # A condition can name only stored columns, and a table that an earlier release wrote lacks these.
        is_extended = any(column.name == "step_table" for column in source.snapshot.stored_columns(DEAD_LETTERS))
        self._stored_step = "step_table" if is_extended else "NULL::VARCHAR"
        self._stored_key = ROW_KEY_COLUMN if is_extended else "NULL::VARCHAR"
        self._stored_time = ROW_TS_COLUMN if is_extended else "NULL::TIMESTAMPTZ"

    def list_keys(self, start_us: int) -> set[str]:
        """Return the keys that have dead letters for rows from `start_us` on."""
        if not self._has_files:
            return set()
        where = f"{self._is_own_sql} AND {self._time_sql} >= {start_us}"
        return {*self._query(f"SELECT DISTINCT {self._key_sql} FROM {DEAD_LETTERS} WHERE {where}")[0].to_pylist()}  # noqa: S608

    def locate(self) -> dict[str, tuple[str, int]]:
        """Return the key and the row's time of each dead letter, by its id."""
        sql = (
            f"SELECT id, {self._key_sql} AS key, {self._time_sql} AS us FROM ({WITH_IDS_SQL}) WHERE {self._is_own_sql}"  # noqa: S608
        )
        return {row["id"]: (row["key"], row["us"]) for row in self._query(sql).to_pylist()}

    def list_failures(self) -> list[Failure]:
        """Return the payload, the reason, the key and the row's time of each dead letter."""
        columns = f"payload, reason, {self._key_sql} AS key, {self._time_sql} AS time_us"
        rows = self._query(f"SELECT {columns} FROM {DEAD_LETTERS} WHERE {self._is_own_sql}")  # noqa: S608
        return [Failure(**row) for row in rows.to_pylist()]

    def build(self, failures: Sequence[Failure], now_us: int) -> pa.Table:
        """Return a dead letter for each failure."""
        rejected = [failure for failure in failures if failure.key is None]
        located = [failure for failure in failures if failure.key is not None]
        if rejected:
            located += self._add_input_rows(self._locate_results(rejected))

        letters = [
            {
                "payload": failure.payload,
                "reason": f"{failure.reason[:REASON_CHARACTERS_MAX]}\n{failure.traceback}".rstrip("\n"),
                "device": failure.device,
                "epoch": failure.epoch,
                "seq": failure.seq,
                "received_at": now_us,
                "job": self._job,
                "step_table": self._source.step.id,
                ROW_KEY_COLUMN: failure.key,
                ROW_TS_COLUMN: failure.time_us,
            }
            for failure in located
        ]
        return pa.Table.from_pylist(letters, schema.DEAD_LETTERS)

    def plan(self, letters: pa.Table, ranges: Sequence[Range]) -> LetterEdit:
        """Return the edit that stores `letters` in place of those in `ranges`.

        A row that fails again in the same way keeps its dead letter, with the time of the first failure.
        """
        if not ranges or not self._has_files:
            return LetterEdit(letters, letters.num_rows)

        first_us = min(item.start_us for item in ranges)
        last_us = max(item.end_us for item in ranges) - 1
        stored = self._read(ranges, "SEMI", first_us, last_us)
        is_new = _find_unmatched(letters, stored)
        is_obsolete = _find_unmatched(stored, letters)
        added = letters.filter(pa.array(is_new, pa.bool_()))
        times = stored[TIME].to_pylist()
        obsolete_times = [time for time, obsolete in zip(times, is_obsolete, strict=True) if obsolete]
        if not obsolete_times:
            return LetterEdit(added, added.num_rows)

        # One condition deletes everything from the first to the last obsolete row. What stays is written again.
        first, last = min(obsolete_times), max(obsolete_times)
        stays = [first <= time <= last and not obsolete for time, obsolete in zip(times, is_obsolete, strict=True)]
        parts = (added, stored.filter(stays), self._read(ranges, "ANTI", first, last))
        appended = pa.concat_tables(part.select(letters.column_names).cast(letters.schema) for part in parts)
        return LetterEdit(appended, added.num_rows, self._between(first, last))

    def _read(self, ranges: Sequence[Range], join: str, first_us: int, last_us: int) -> pa.Table:
        """Return the dead letters of the rows between two times that are in `ranges` (SEMI), or are not (ANTI)."""
        sql = f"""FROM (
                SELECT *, {self._key_sql} AS "{KEY}", {self._time_sql} AS "{TIME}"
                FROM {DEAD_LETTERS} WHERE {self._between(first_us, last_us)}
            ) {join} JOIN "edgewater ranges" ON "{KEY}" = key AND "{TIME}" >= start_us AND "{TIME}" < end_us"""  # noqa: S608
        return self._query(sql, ranges=pa.table([*zip(*ranges, strict=True)], ["key", "start_us", "end_us"]))

    def _query(self, sql: str, **tables: pa.Table) -> pa.Table:
        relations = [make_relation(f"edgewater {name}", rows) for name, rows in tables.items()]
        return self._source.snapshot.query_with(relations, sql, [DEAD_LETTERS], self._source.limits).arrow()

    # Results that a table has rejected

    def _locate_results(self, failures: Sequence[Failure]) -> list[Failure]:
        """Fill in the key and the time, from the payloads."""
        rows = pa.Table.from_pylist(
            [{"payload": item.payload, "reason": item.reason, "seq": index} for index, item in enumerate(failures)],
            schema.DEAD_LETTERS,
        )
        sql = f'SELECT {self._key_sql} AS key, {self._time_sql} AS time_us FROM "edgewater letters" ORDER BY seq'  # noqa: S608
        places = self._query(sql, letters=rows).to_pylist()
        return [msgspec.structs.replace(failure, **place) for failure, place in zip(failures, places, strict=True)]

    def _add_input_rows(self, failures: Sequence[Failure]) -> list[Failure]:
        """Name the rows from which the results may have come, which are those of the same key and time."""
        source = self._source
        places = pa.table({"key": [item.key for item in failures], "us": [item.time_us for item in failures]})
        region = merge_spans(Span(time, time + 1) for time in places["us"].to_pylist())
        sql = f"""FROM ({source.select(region)}) input SEMI JOIN "edgewater places" places
            ON input."{KEY}" = places.key AND input."{TIME}" = places.us ORDER BY ALL"""

        inputs: dict[tuple[str | None, int | None], list[dict[str, Any]]] = {}
        for row in source.query(sql, places=places).to_pylist():
            inputs.setdefault((row[KEY], row[TIME]), []).append({name: row[name] for name in source.schema.names})
        return [_describe_input(failure, inputs.get((failure.key, failure.time_us), [])) for failure in failures]

    # SQL over `dead_letters`

    def _between(self, first_us: int, last_us: int) -> str:
        return f"{self._is_own_sql} AND {self._time_sql} BETWEEN {first_us} AND {last_us}"

    @property
    def _is_own_sql(self) -> str:
        step = self._source.step
        prefixes = [format_step_prefix(step.name), *(format_result_prefix(table) for table in step.tables)]
        names_step = " OR ".join(f"starts_with(reason, {quote_literal(prefix)})" for prefix in prefixes)
        is_old = f'"offset" IS NULL AND job = {quote_literal(self._job)} AND ({names_step})'
        return f"coalesce({self._stored_step} = {quote_literal(step.id)}, {is_old})"

    @property
    def _key_sql(self) -> str:
        source = self._source
        values = []
        for name, sql_type in source.list_key_types():
            text = _extract_sql(name)
            values.append(f"from_base64({text})" if sql_type == "BLOB" else f"TRY_CAST({text} AS {sql_type})")
        result_key = f"CASE WHEN {_IS_RESULT_SQL} THEN {_extract_sql(ROW_KEY_COLUMN)} END"
        return f"coalesce({self._stored_key}, {result_key}, json_array({', '.join(values)})::VARCHAR)"

    @property
    def _time_sql(self) -> str:
        # The row of an idle function has only `ts`.
        row_time = f"coalesce({_extract_sql(self._source.plan.time or 'ts')}, {_extract_sql('ts')})"
        text = f"CASE WHEN {_IS_RESULT_SQL} THEN {_extract_sql(ROW_TS_COLUMN)} ELSE {row_time} END"
        return f"coalesce(epoch_us({self._stored_time}), epoch_us(TRY_CAST({text} AS TIMESTAMPTZ)), {BEFORE_ALL})"


def _extract_sql(name: str) -> str:
    """Return SQL for a value of the payload as text. Other dead letters have payloads that are not JSON."""
    pointer = "/" + name.replace("~", "~0").replace("/", "~1")
    return f"TRY(json_extract_string(decode(payload), {quote_literal(pointer)}))"


def _find_unmatched(letters: pa.Table, others: pa.Table) -> list[bool]:
    """Return for each of `letters` whether it lacks an equal among `others`, which are matched one for one."""
    available = Counter(zip(*(others[name].to_pylist() for name in _IDENTITY_COLUMNS), strict=True))
    unmatched = []
    for identity in zip(*(letters[name].to_pylist() for name in _IDENTITY_COLUMNS), strict=True):
        available[identity] -= 1
        unmatched.append(available[identity] < 0)
    return unmatched


def _describe_input(failure: Failure, rows: Sequence[Mapping[str, Any]]) -> Failure:
    """Add the input rows to a rejected result, unless several devices sent them: erasing one would miss its row."""
    origins = [find_origin(row) for row in rows]
    if len({origin.get("device") for origin in origins}) != 1:
        return failure

    heading = "input row:" if len(rows) == 1 else f"one of the {len(rows):,} input rows of this key and time:"
    lines = [f"  {encode_payload(row).decode()[:REASON_CHARACTERS_MAX]}" for row in rows[:_INPUT_ROWS_SHOWN]]
    shared = {}
    for name, value in origins[0].items():
        is_unanimous = all(origin.get(name) == value for origin in origins)
        if is_unanimous:
            shared[name] = value
    return msgspec.structs.replace(failure, traceback="\n".join([heading, *lines]), **shared)
