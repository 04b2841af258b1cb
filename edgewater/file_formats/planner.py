"""From a whole file to its plan, or to the question that only the user can answer.

1. what the file is, its encoding, and where its table begins      content.py, layout.py
2. all rows are read: how each column is spelled                    survey.py
3. the time, the names of devices and readings, the numbers         choosing.py, or a Doubt
4. all times are read: first and last, the order of rows            here; with 2, where the first rows say how
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import TextIO

import msgspec

from edgewater import limits
from edgewater.errors import StopError, quoted

from .ambiguity import Answer, Question
from .blocks import Block, blocks
from .column_profile import Survey, surveyed
from .column_roles import choose
from .columns import Doubt
from .compression import Content, content_of, text_of
from .csv_dialect import HEAD_ROWS, Layout, layout_of, layout_of_text
from .encodings import encoding_of
from .plan import Options, Plan, Position, Table
from .plan_description import time_text
from .reader import read_batches
from .row_readers import excel_sheets, parquet_chunks
from .timestamp_parser import Times

__all__ = ["plan_of"]

_SHOWN_ROWS = 2
_HEAD_CHARACTERS = 4 * limits.MIB
_LINE_PROTOCOL = re.compile(
    r"""[^\s,=]+(,[^\s,=]+=[^\s,]+)* [^\s,=]+=VALUE(,[^\s,=]+=VALUE)*( \d{10,19})?""".replace(
        "VALUE", r"""("([^"\\]|\\.)*"|[^\s,"][^\s,]*)"""
    )
)
_LATE_GAP_US = 20 * 60_000_000
"""A clock that is set some minutes late writes times that do not exist, too."""


def plan_of(path: Path, options: Options | None = None, *, numbers_only: bool = False) -> Plan | Question:
    """How `path` becomes readings, decided from all of its rows; a Question where two ways fit. `numbers_only`: each
    column of numbers is a reading by its own name, and nothing else is.

    Give the answer with `options` and ask again. StopError: not there, empty, damaged, or no table with times in it;
    the message says what was looked for and what to do.
    """
    options = options or Options()
    path = Path(path)
    try:
        table, notes = _table_of(path, options)
        first = _FirstGuess(options, numbers_only)
        survey = surveyed(path, table, first.add)
        survey.table = _without_footer(survey, notes)
        if not survey.rows:
            raise StopError(f"{path} has no rows below its header")
        plan = choose(survey, options, notes, numbers_only=numbers_only)
        plan = _timed(path, plan, first.span if first.span is not None and first.span.is_of(plan) else None)
    except Doubt as doubt:
        return Question(subject=f"{path}: {doubt.subject}", answers=tuple(_shown(path, options, doubt)))
    return plan


def _shown(path: Path, options: Options, doubt: Doubt) -> Iterator[Answer]:
    """The answers, each with some rows as they would be."""
    for answer in doubt.answers:
        rows: tuple[tuple[str, ...], ...] = ()
        if answer.value and doubt.survey is not None:
            several = isinstance(getattr(options, answer.field), tuple)
            value: object = tuple(answer.value.split("\n")) if several else answer.value
            try:
                plan = choose(doubt.survey, msgspec.structs.replace(options, **{answer.field: value}), [])
            except (Doubt, StopError):
                pass  # a further question follows when this one is answered
            else:
                rows = tuple(_rows_shown(path, plan))
        yield msgspec.structs.replace(answer, rows=rows)


def _rows_shown(path: Path, plan: Plan) -> Iterator[tuple[str, ...]]:
    batch = next(read_batches(plan, path, Position(), size=50), None)
    for part in batch.numbers[:1] if batch is not None else []:
        for at in range(min(_SHOWN_ROWS, len(part.ts_us))):
            yield time_text(part.ts_us[at]), part.names[part.codes[at]], f"{part.values[at]:g}"


# -- 1. the table --------------------------------------------------------------------------------------------------


def _table_of(path: Path, options: Options) -> tuple[Table, list[str]]:
    content = content_of(path)
    if content.kind == "parquet":
        header = next(iter(parquet_chunks(path)))[1]
        return Table(format="parquet", header=tuple(cells[0] for cells in header)), []
    if content.kind == "excel":
        return _sheet_of(path, options), []
    encoding, others = encoding_of(path, content, options.encoding)
    notes = []
    if others:
        if others.is_open:
            answers = [
                Answer(option=f"--encoding {name}", field="encoding", value=name, meaning=word)
                for name, word in others.words.items()
            ]
            raise Doubt("its letters fit several encodings", answers)
        words = ", ".join(f"{name} {word!r}" for name, word in others.words.items() if name != encoding)
        notes.append(
            f"letters are read as {encoding}: {others.words[encoding]!r}; it could also be {words} (--encoding)"
        )
    with text_of(path, content, encoding) as text:
        lines = _head(text)
    filled = [line.lstrip("\ufeff \t") for line in lines if line.strip("\ufeff \t\r\n")]
    start = next((line for line in filled if not line.startswith(("#", "//"))), "")
    if start.startswith(("{", "[{", "[[")) or start.strip() == "[":
        return Table(format="json", packed=content.packed, member=content.member, encoding=encoding), notes
    if _LINE_PROTOCOL.fullmatch(start.rstrip()):
        raise StopError(f"{path} is InfluxDB's line protocol; export it as CSV (influx query --raw, or -format csv)")
    if start.lower().startswith(("<!doctype html", "<html", "<table")):
        raise StopError(f"{path} is a web page; open it in a spreadsheet and save it as .xlsx or CSV")
    delimiter = {"tab": "\t", "\\t": "\t"}.get(options.delimiter, options.delimiter)
    found = layout_of_text(lines, delimiter)
    if found is None:
        raise StopError(
            f"{path} has no table of values in its first {len(lines)} lines; it begins with {quoted(start[:80])}"
        )
    dialect, layout = found
    table = _of_layout(path, layout, "csv", content, encoding)
    return msgspec.structs.replace(table, delimiter=dialect.delimiter, quote=dialect.quote, cuts=dialect.cuts), notes


def _head(text: TextIO) -> list[str]:
    """The first lines; of a file without lines its beginning."""
    lines: list[str] = []
    left = _HEAD_CHARACTERS
    while len(lines) < HEAD_ROWS and left > 0 and (line := text.readline(left)):
        lines.append(line)
        left -= len(line)
    if left <= 0 and len(lines) > 1:
        lines.pop()
    return lines


def _of_layout(path: Path, layout: Layout, kind: str, content: Content, encoding: str = "") -> Table:
    if layout.trouble:
        raise StopError(f"{path}: {layout.trouble}")
    return Table(
        format=kind,
        packed=content.packed,
        member=content.member,
        encoding=encoding,
        header=layout.names,
        units=layout.units,
        first_line=layout.first + 1,
        pairs=layout.pairs,
        comments=layout.comments,
        least=min(layout.width, _named(layout.names)),
        date_pattern=layout.date_pattern,
    )


def _named(names: Sequence[str]) -> int:
    """How many columns there are up to the last one with a name."""
    return max((at for at, name in enumerate(names, start=1) if name.strip()), default=len(names))


def _sheet_of(path: Path, options: Options) -> Table:
    sheets = excel_sheets(path)
    if options.sheet and options.sheet not in sheets:
        raise StopError(f"{path} has no sheet {quoted(options.sheet)}; it has: {', '.join(sheets)}")
    found: dict[str, Table] = {}
    for name, rows in sheets.items():
        if options.sheet in {"", name}:
            layout = layout_of(list(islice(rows(), HEAD_ROWS)))
            if layout is not None:
                found[name] = _of_layout(path, layout, "excel", Content("excel", "", name))
    if not found:
        raise StopError(f"{path} has no sheet with a table of values")
    if len(found) > 1:
        answers = [Answer(option=f"--sheet {quoted(name)}", field="sheet", value=name, meaning="") for name in found]
        raise Doubt(f"it has {len(found)} sheets with a table", answers)
    return next(iter(found.values()))


def _without_footer(survey: Survey, notes: list[str]) -> Table:
    """The table, which ends before the remarks below it."""
    below = [bad for bad in survey.bad if bad.row > survey.last_line]
    # A line that was cut, as 2024-03-13 08:1, is no remark.
    remarks = below and all(re.search(r"[^\W\d_]{2}", bad.text) for bad in below)
    if not remarks or survey.table.format != "csv" or len(below) > 20:
        return survey.table
    notes.append(f"left out below the table: {quoted(below[0].text)}")
    return msgspec.structs.replace(survey.table, footer_line=survey.last_line + 1)


# -- 4. the times --------------------------------------------------------------------------------------------------


class _Span:
    """What all times of a file together show, as a plan reads them."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self.times = Times(plan.time)
        self.first, self.last = 1 << 63, -(1 << 63)
        self.rows = self.ups = self.downs = 0

    def add(self, block: Block) -> None:
        """Take in some more rows."""
        if not block.lines:
            return
        time, device = self._plan.time, self._plan.device_index
        keys = None if device is None else block.columns[device]
        found = self.times.read([block.columns[index] for index in time.indexes], keys)
        known = [us for us in found if us is not None]
        self.rows = block.row
        if known:
            self.first, self.last = min(self.first, *known), max(self.last, *known)
            self.ups += known[-1] > known[0]
            self.downs += known[-1] < known[0]

    def is_of(self, plan: Plan) -> bool:
        """Whether another plan reads the same."""
        mine, others = ((each.time, each.device_index, each.table.footer_line) for each in (self._plan, plan))
        return mine == others


class _FirstGuess:
    """Reads the times while the file is surveyed, as its first rows say: most files go on as they begin."""

    def __init__(self, options: Options, numbers_only: bool) -> None:
        self._options = options
        self._numbers_only = numbers_only
        self._first: Block | None = None
        self.span: _Span | None = None

    def add(self, survey: Survey, block: Block) -> None:
        """Take in some more rows."""
        if self._first is None:
            self._first = block
            with contextlib.suppress(Doubt, StopError):  # more rows may tell
                self.span = _Span(choose(survey, self._options, [], numbers_only=self._numbers_only))
        if self.span is not None:
            self.span.add(block)


def _timed(path: Path, plan: Plan, span: _Span | None = None) -> Plan:
    """The plan with what only all times together show; `span`, where they were read already."""
    if span is None:
        span = _Span(plan)
        for block in blocks(path, plan.table, Position()):
            span.add(block)
    times = span.times
    if times.gap_us > _LATE_GAP_US:
        _ask_for_zone(plan, times)
    if span.first > span.last:
        raise StopError(f"{path}: none of its times can be read as {plan.time.unit or 'dates'}")
    twice = tuple(sorted(times.twice)) if plan.time.descending else ()
    if span.downs > span.ups and times.twice and (not plan.time.descending or plan.time.twice != twice):
        # Newest first: which of two equal hours begins is known only when the file was read that way.
        time = msgspec.structs.replace(plan.time, descending=True, twice=twice)
        return _timed(path, msgspec.structs.replace(plan, time=time))
    return msgspec.structs.replace(plan, row_count=span.rows, first_us=span.first, last_us=span.last)


def _ask_for_zone(plan: Plan, times: Times) -> None:
    offset = times.winter_offset_hours
    zone = f"Etc/GMT{-offset:+d}" if offset else "UTC"
    raise Doubt(
        f"{times.gap_text} does not exist in {plan.time.zone}, where the clocks went forward: the clock that wrote the "
        "file keeps another time",
        [Answer(option=f"--timezone {zone}", field="timezone", value=zone, meaning="winter time all year")],
    )
