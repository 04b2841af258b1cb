"""Detect the delimiter, the header and the first data row of a table in a text file or sheet.

Detection uses only the first rows. Later rows that do not match are rejected individually.
"""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from edgewater import limits
from edgewater.errors import SettingsError, quote_value
from edgewater.file_formats.reading.cell_kinds import (
    classify_cell,
    count_filled,
    is_comment,
    is_time_heading,
    is_time_name,
)
from edgewater.file_formats.reading.compression import FileType, report_damage
from edgewater.file_formats.reading.csv_rows import Dialect, csv_chunks, find_column_gaps, strip_byte_order_marks
from edgewater.file_formats.reading.encodings import open_text
from edgewater.text.plurals import count_of

from .table_header import is_filler_row, read_header
from .table_spans import find_table_spans

HEAD_ROWS = 400
_HEAD_CHARACTERS = 4 * limits.MIB
_COMMENT_LINES_MAX = 5000
_SPACED = ("wide", "spaces", "aligned")
_DELIMITERS = (";", "\t", "|", ",")
"""The first wins a tie. `2022-01-02;2,46` has a decimal comma, although `2022-01-02;2` could be a date and an hour."""
_HEADER_LINES_MAX = 30
_LONE_MARKERS = frozenset("#%!;*")
"""The characters that begin a header line of space-separated names without being a name."""


class _Score(NamedTuple):
    """How much a layout looks like a table. Scores are compared field by field, so the most important comes first."""

    has_time_cells: bool = False
    fitting_share: float = 0.0
    """The share of the rows that have the table's width."""
    typed_share: float = 0.0
    """That share, multiplied by the share of the columns that do not hold words."""
    header_fits: bool = False


class TableLayout(NamedTuple):
    """A candidate table: the rows from index `first` on have `width` cells for the columns `names`."""

    names: tuple[str, ...]
    units: tuple[str, ...]
    first: int
    width: int
    pairs: bool = False
    """Whether an unquoted decimal comma splits each value into two cells."""
    comments: bool = False
    date_pattern: str = ""
    score: _Score = _Score()
    trouble: str = ""
    """An explanation if the header does not match the rows."""
    header: int = -1
    """The index of the last line of the header if there is `trouble`."""
    has_fractions: bool = False
    """Whether the surplus cells of the rows could be the digits after decimal commas."""
    has_times: bool = False
    """Whether a column has times, or is named as if it had."""
    short_width: int = 0
    """The number of cells in the shortest of the first rows, if those omit their empty last cells."""


class DetectedTable(NamedTuple):
    dialect: Dialect
    layout: TableLayout


def read_first_lines(path: Path, content: FileType, encoding: str, skipped: int = 0) -> list[str]:
    """Return the first lines after `skipped` others, or the beginning of a file that has no line breaks."""
    lines: list[str] = []
    remaining = _HEAD_CHARACTERS
    comments = 0
    with open_text(path, content, encoding) as text, report_damage(path):
        while skipped and (line := text.readline(_HEAD_CHARACTERS)):
            skipped -= line.endswith(("\n", "\r"))
        while len(lines) < HEAD_ROWS + comments and remaining > 0 and (line := text.readline(remaining)):
            lines.append(strip_byte_order_marks(line))
            remaining -= len(line)
            comments += line.startswith("#") and comments < _COMMENT_LINES_MAX

    if remaining <= 0 and len(lines) > 1:
        lines.pop()
    return lines


class _Candidates(NamedTuple):
    """The delimiters to try, and the number of lines up to and including Excel's sep= line, if there is one."""

    delimiters: tuple[str, ...]
    skipped: int


def _list_candidates(lines: Sequence[str], requested: str, defaults: tuple[str, ...]) -> _Candidates:
    """Return the delimiter of `--delimiter`, or else the one that the file declares, or else `defaults`."""
    first = next((index for index, line in enumerate(lines) if line.strip()), None)
    sep_line = None if first is None else re.fullmatch(r'"?sep=(.)"?\s*', lines[first])
    skipped = first + 1 if first is not None and sep_line else 0

    delimiter = {"tab": "\t", "\\t": "\t"}.get(requested, requested) or (sep_line[1] if sep_line else "")
    if len(delimiter) > 1 and delimiter not in _SPACED:
        raise SettingsError(f"--delimiter is {quote_value(delimiter)}; use one character, tab or spaces")
    return _Candidates((delimiter,) if delimiter else defaults, skipped)


def detect_named_dialect(
    lines: Sequence[str], delimiter: str, find_header: Callable[[list[list[str]]], int | None]
) -> tuple[Dialect, int]:
    """Return the dialect of a table that has a header but perhaps only words, and the number of lines to skip.

    `find_header` gets a row for each line, and returns the index of the header, or None if there is none.
    """
    candidates, skipped = _list_candidates(lines, delimiter, _DELIMITERS)

    def measure_fit(dialect: Dialect) -> tuple[bool, int]:
        rows = _split_lines(lines[skipped:], dialect)
        header = find_header(rows)
        if header is None:
            return False, 0
        widths = [len(row) for row in rows[header:] if any(map(str.strip, row))]
        if widths[0] == 1:
            # A single column counts as separated by commas, so that `a;b` is one cell and an unquoted `1,5` is refused.
            return False, int(dialect.delimiter == ",")
        return 2 * widths.count(widths[0]) > len(widths), widths[0]

    return max((Dialect(candidate, skip_spaces=True) for candidate in candidates), key=measure_fit), skipped


def detect_dialect(lines: Sequence[str], delimiter: str, header: str = "") -> DetectedTable | None:
    """Return the dialect that gives the best-scoring table, with that table's layout, or None if none gives a table.

    `header` is "first" if the first line has the names, "none" if no line has, and "" if that is to be detected.
    """
    candidates, skipped = _list_candidates(lines, delimiter, (*_DELIMITERS, *_SPACED))
    # Excel's sep= line is emptied instead of removed, so that the other lines keep their numbers.
    lines = [*[""] * skipped, *lines[skipped:]]

    quotes = ('"', "'") if any("'" in line for line in lines[:20]) else ('"',)
    best: DetectedTable | None = None
    for candidate in candidates:
        if candidate not in _SPACED:
            for quote in quotes:
                best = _choose_better(best, _detect_delimited(lines, Dialect(candidate, quote), header))
        elif best is None or not best.layout.score.has_time_cells:
            best = _choose_better(best, _detect_spaced(lines, candidate, header))

    is_poor = best is None or best.layout.score < _Score(has_time_cells=False, fitting_share=0.5)
    if is_poor and "spaces" in candidates:
        return _detect_spaced(lines, "spaces", header, fitting_min=0.8) or best
    return best


def _choose_better(best: DetectedTable | None, other: DetectedTable | None) -> DetectedTable | None:
    """Return the table with the higher score, or `best` in a tie."""
    if best is None or (other is not None and other.layout.score > best.layout.score):
        return other
    return best


def _detect_delimited(lines: Sequence[str], dialect: Dialect, header: str) -> DetectedTable | None:
    malformed: list[int] = []
    rows = _split_lines(lines, dialect, malformed)
    layout = detect_layout(rows, header)
    if layout is None:
        return None

    # Count a malformed line directly below the header as data, so that it is reported.
    above = max((index for index, row in enumerate(rows[: layout.first]) if row), default=-1)
    first = min([layout.first, *(index for index in malformed if index > above)])
    return DetectedTable(dialect, layout._replace(first=first))


def _detect_spaced(lines: Sequence[str], delimiter: str, header: str, fitting_min: float = 1.0) -> DetectedTable | None:
    """Return the dialect and layout of a space-separated table, or None if too few rows have its number of cells."""
    dialect = Dialect(delimiter)
    if delimiter == "aligned":
        filled = [line.rstrip("\r\n") for line in lines if line.strip() and not is_comment([line])]
        dialect = dialect._replace(cuts=find_column_gaps(filled[-max(2, len(filled) - 1) :]))
        if not dialect.cuts or "\t" in "".join(filled):
            return None

    rows = _split_lines(lines, dialect)
    layout = detect_layout(rows, header)
    if layout is not None and layout.trouble and _is_short_title(layout.names):
        score = layout.score._replace(header_fits=True)
        layout = layout._replace(names=("",) * layout.width, units=(), trouble="", score=score)
    if layout is None or layout.trouble or len(layout.names) != layout.width:
        return None

    sizes = [len(row) for row in _first_table(rows[layout.first :], header) if row and not is_comment(row)]
    return DetectedTable(dialect, layout) if sizes.count(layout.width) >= fitting_min * len(sizes) else None


def _is_short_title(names: Sequence[str]) -> bool:
    """Return True if the line above the rows has far too few words to name them, and none for the time."""
    return 2 * count_filled(names) <= len(names) and not any(map(is_time_heading, names))


def _split_lines(lines: Sequence[str], dialect: Dialect, bad: list[int] | None = None) -> list[list[str]]:
    """Return one row for each line, so that indexes are line numbers. Continuation lines give empty rows."""
    rows: list[list[str]] = [[] for _ in lines]
    for chunk in csv_chunks(iter(lines), dialect, 0, len(lines) + 1):
        for row, line in zip(chunk.rows, chunk.lines, strict=True):
            rows[line] = row
        if bad is not None:
            bad += [line for line, _, _ in chunk.bad]
    return rows


def detect_layout(rows: Sequence[Sequence[str]], header: str = "") -> TableLayout | None:
    """Return the best layout for these rows, or None if they contain no table. `header` is as for `detect_dialect`."""
    rows = _first_table(rows, header)
    filled = [index for index, row in enumerate(rows) if count_filled(row)]
    comments = [index for index in filled if is_comment(rows[index])]
    if 2 * len(comments) > len(filled) + 1 and len(filled) - len(comments) < 2:
        comments = []
    content_rows = sorted({*filled} - {*comments})

    lengths = Counter(len(rows[index]) for index in content_rows)
    best: TableLayout | None = None
    for width in sorted(lengths, key=lambda width: -lengths[width] * (width - 1))[:4]:
        layout = _layout_for_width(rows, content_rows, comments, width, header) if width > 1 else None
        if layout is not None and (best is None or layout.score > best.score):
            best = layout
    return best


def _first_table(rows: Sequence[Sequence[str]], header: str) -> Sequence[Sequence[str]]:
    """Return the rows without later tables, if the user has chosen the first."""
    spans = list(itertools.islice(find_table_spans(enumerate(rows)), 2)) if header == "first" else []
    return rows[: spans[0].last_line + 1] if len(spans) > 1 else rows


def _layout_for_width(
    rows: Sequence[Sequence[str]], content_rows: list[int], comments: list[int], width: int, header: str
) -> TableLayout | None:
    body = [index for index in content_rows if len(rows[index]) == width and (index or header != "first")]
    kinds: list[str] = []
    # Try several samples, because in a short file the header or a footer can outweigh the data rows.
    for part in (body[len(body) // 2 :], body[-len(body) // 4 :], body[-1:], body[-2:-1]):
        kinds = [_column_kind([rows[index][column] for index in part]) for column in range(width)]
        if "time" in kinds:
            break
    else:
        kinds = [_column_kind([rows[index][column] for index in body[len(body) // 2 :]]) for column in range(width)]

    data_rows = [index for index in body if _is_data_row(rows[index], kinds)]
    if not data_rows:
        return None

    first = data_rows[0] if header else _skip_preamble(rows, body, data_rows, kinds)
    fitting = sum(index >= first for index in body) / sum(index >= first for index in content_rows)
    typed_share = sum(kind != "word" for kind in kinds) / width

    before = [index for index in content_rows if index < first]
    if short_rows := _find_short_rows(rows, before, kinds):
        first = short_rows[0]
        before = before[: -len(short_rows)]

    if header == "none":
        layout = TableLayout((), (), first, width)
    elif header == "first":
        named = [_strip_marker(rows[0], width), *rows[1:]]
        layout = _detect_header(named, sorted({0, *before}), first, kinds, name_row=0)._replace(trouble="")
    else:
        layout = _detect_header(rows, before, first, kinds)
        if not layout.names or layout.trouble or not any(map(is_time_heading, layout.names)):
            below = before[-1] if layout.names else -1
            layout = _commented_header(rows, [at for at in comments if below < at < first], first, kinds) or layout

    names = layout.names or ("",) * width
    has_times = "time" in kinds or any(map(is_time_heading, names))
    short_width = min((len(rows[index]) for index in short_rows), default=0)
    if sum(len(rows[index]) == short_width for index in content_rows) > 1:  # A single row may have been cut off.
        layout = layout._replace(short_width=short_width)

    score = _Score(
        has_time_cells="time" in kinds,
        fitting_share=round(fitting, 1),
        typed_share=round(fitting * typed_share, 1),
        header_fits=not layout.trouble,
    )
    return layout._replace(names=names, comments=bool(comments), score=score, has_times=has_times)


def _find_short_rows(rows: Sequence[Sequence[str]], before: list[int], kinds: Sequence[str]) -> list[int]:
    """Return the last lines of `before` if they are rows with fewer cells, below a header that has all cells."""
    time_columns = _time_columns(kinds)
    if not time_columns:
        return []

    def is_short_row(index: int) -> bool:
        row = rows[index]
        has_cells = max(1, time_columns[0]) < len(row) < len(kinds)
        return has_cells and classify_cell(row[time_columns[0]]) == "time"

    short_rows = [*itertools.takewhile(is_short_row, reversed(before))][::-1]
    above = before[: len(before) - len(short_rows)]
    if not above or len(header := rows[above[-1]]) < len(kinds):
        return []
    return short_rows if all(classify_cell(cell) in {"word", "missing"} for cell in header) else []


def _time_columns(kinds: Sequence[str]) -> list[int]:
    return [column for column, kind in enumerate(kinds) if kind == "time"]


def _is_data_row(row: Sequence[str], kinds: Sequence[str]) -> bool:
    expected = "time" if "time" in kinds else "number"
    found = [classify_cell(cell) for cell, kind in zip(row, kinds, strict=True) if kind == expected]
    return expected in found and 2 * found.count("word") <= len(found)


def _skip_preamble(rows: Sequence[Sequence[str]], body: list[int], data_rows: list[int], kinds: Sequence[str]) -> int:
    """Return the first data row, not counting lines above the header that merely have a date or a number."""

    def fits(index: int) -> bool:
        found = [(kind, classify_cell(cell)) for cell, kind in zip(rows[index], kinds, strict=True)]
        return ("number", "number") in found and not {("number", "word"), ("time", "word")} & {*found}

    def names_of(index: int) -> list[str]:
        cells = [cell.strip() for cell in rows[index]]
        is_header = count_filled(cells) > 1 and all(classify_cell(cell) in {"word", "missing"} for cell in cells)
        headings = [cells[column] for column in _time_columns(kinds)] or cells
        return cells if is_header and any(map(is_time_heading, headings)) else []

    first = data_rows[0]
    fitting = 0
    seen: list[list[str]] = []
    for index in body:
        if names := names_of(index):
            if index > first and names not in seen:
                first = next((later for later in data_rows if later > index), first)
                fitting = 0
            seen.append(names)
        elif index >= first:
            fitting += fits(index)
            if fitting > 1 or index > first + _HEADER_LINES_MAX:
                break
    return first


def _commented_header(
    rows: Sequence[Sequence[str]], comments: list[int], first: int, kinds: Sequence[str]
) -> TableLayout | None:
    """Return the layout whose header is the last run of comments that have as many cells as the rows."""
    run: list[int] = []
    for index in comments:
        cells = _strip_marker(rows[index], len(kinds))
        if len(cells) == len(kinds) and "number" not in map(classify_cell, cells) and not is_filler_row(cells):
            run = [*run, index] if run[-1:] == [index - 1] else [index]
    if not run:
        return None
    header = read_header([_strip_marker(rows[index], len(kinds)) for index in run], _time_columns(kinds))
    return _match_header_to_rows(header.names, header.units, rows, first, kinds)


def _strip_marker(row: Sequence[str], width: int) -> Sequence[str]:
    """Return a line of the header without the characters that mark it as a comment."""
    if len(row) == width + 1 and row[0].strip() in _LONE_MARKERS | {"//"}:
        return row[1:]
    return [row[0].lstrip("#/ \t"), *row[1:]] if is_comment(row) else row


def _column_kind(cells: Sequence[str]) -> str:
    counts = Counter(map(classify_cell, cells))
    filled = sum(counts.values()) - counts["missing"]
    if not filled:
        return "missing"
    return next((kind for kind in ("time", "number") if counts[kind] >= 0.8 * filled), "word")


def _detect_header(
    rows: Sequence[Sequence[str]], before: list[int], first: int, kinds: Sequence[str], name_row: int | None = None
) -> TableLayout:
    """Return the layout with the header that is in the lines `before`, or without names if none is."""
    lines = {index: _strip_marker(rows[index], len(kinds)) for index in before if not is_filler_row(rows[index])}
    if not lines:
        return TableLayout((), (), first, len(kinds))

    is_campbell_toa = len(lines) > 1 and rows[before[0]][0].startswith(("TOA5", "TOACI"))
    if is_campbell_toa:
        # The first line describes the logger, and the second has the names.
        block = before[1:]
        name_row = 0
    elif name_row is not None:
        block = [index for index, cells in lines.items() if len(cells) == len(rows[0])] or [*lines]
    else:
        block = _header_lines(lines, kinds)
    if not block:
        return TableLayout((), (), first, len(kinds))

    header = read_header([lines.get(index, rows[index]) for index in block], _time_columns(kinds), name_row)
    # Rows with a missing or damaged timestamp are still data rows.
    for index in reversed([] if is_campbell_toa else block[header.size :]):
        if classify_cell(rows[index][-1]) == "word":
            break
        first = index

    layout = _match_header_to_rows(header.names, header.units, rows, first, kinds)
    return layout._replace(date_pattern=header.date_pattern, header=block[header.size - 1])


def _header_lines(lines: dict[int, Sequence[str]], kinds: Sequence[str]) -> list[int]:
    """Return the lines that may belong to the header: a run of one width, below any blank line or title."""
    indexes = list(lines)[-_HEADER_LINES_MAX:]
    columns = _time_columns(kinds) or range(len(kinds))
    timed = [
        index
        for index in indexes
        if len(lines[index]) == len(kinds) and any(is_time_heading(lines[index][column]) for column in columns)
    ]

    # A shorter line of units or a subtitle may stand between the names and the rows.
    last_cells = lines[indexes[-1]]
    is_subtitle = len(last_cells) < len(kinds) and not any(map(is_time_heading, last_cells[:1]))
    end = timed[-1] if timed and (is_subtitle or len(last_cells) == 1) else indexes[-1]

    size = len(lines[end])
    block: list[int] = []
    for index in reversed([index for index in indexes if index <= end]):
        cells = lines[index]
        is_title = size > 2 and not any(cells[1:]) and not (index in timed and not block)
        is_apart = any(line in timed for line in block) and index + 1 < block[0]
        if len(cells) != size or is_apart or (is_title and block):
            break
        if not is_title:
            block.insert(0, index)
    return block


def _match_header_to_rows(
    names: list[str], units: list[str], rows: Sequence[Sequence[str]], first: int, kinds: Sequence[str]
) -> TableLayout:
    """Return the layout for a header that may have more or fewer cells than the rows."""
    width = len(kinds)

    def layout(names: list[str], *, pairs: bool = False, trouble: str = "") -> TableLayout:
        filled = (units + [""] * len(names))[: len(names)]
        return TableLayout(tuple(names), tuple(filled), first, width, pairs, trouble=trouble)

    while len(names) > width and not names[-1].strip():
        names.pop()
    if len(names) >= width:
        return layout(names)
    if all(kind == "missing" for kind in kinds[len(names) :]):
        return layout(names + [""] * (width - len(names)))
    time_index = next((position for position, kind in enumerate(kinds) if kind == "time"), 0)
    values = len(names) - 1
    pairs = width == 1 + 2 * values and time_index == 0 and _are_fraction_digits(rows[first][2::2])
    has_index_column = width == len(names) + 1
    under_time = has_index_column and time_index > 0 and is_time_name(names[time_index - 1])
    if pairs and not under_time and (is_time_name(names[0]) or not has_index_column):
        return layout(names, pairs=True)
    if (
        has_index_column
        and not pairs
        and (under_time or not any(map(is_time_name, names)) or kinds[time_index + 1 : time_index + 2] == ["time"])
    ):
        units = units and ["", *units]
        return layout(["", *names])
    trouble = f"its rows have {count_of(width, 'cell')}, its header names {len(names)}: {', '.join(names)[:200]}"
    digits = sum(a.strip().lstrip("-").isdigit() and b.isdigit() for a, b in itertools.pairwise(rows[first]))
    has_fractions = (
        digits >= width - len(names) and width < 2 * len(names) and "number" not in map(classify_cell, names)
    )
    return layout(names + [""] * (width - len(names)), trouble=trouble)._replace(has_fractions=has_fractions)


def _are_fraction_digits(cells: Sequence[str]) -> bool:
    return bool(cells) and all(cell.strip().isdigit() for cell in cells)
