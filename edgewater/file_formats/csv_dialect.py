"""Where a table begins in a file of text, what separates its cells, and which line names its columns.

Decided from the first rows; the whole file is then read by it, and rows that do not fit are told one by one.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from .date_formats import kind_of
from .number_formats import MISSING, is_number, shape_of, unit_of
from .row_readers import Dialect, csv_chunks, cuts_of

__all__ = ["HEAD_ROWS", "Layout", "is_comment", "is_time_name", "layout_of", "layout_of_text", "value_kind"]

HEAD_ROWS = 400
_SPACED = ("wide", "spaces", "aligned")
_DELIMITERS = (",", ";", "\t", "|", *_SPACED)
_TIME_NAME = re.compile(
    r"time|date|zeit|datum|stamp|utc|gmt|\bts\b|_ts\b|hour|stunde|uhr|horodat|fecha|hora|heure|\bdata\b|\bora\b|epoch|ticks|"
    r"jahr|year|month|monat|\bday\b|\btag\b|\bmois\b|\bjour\b|\baño\b|\bmes\b|\bann[ée]e\b|tijd|\btid\b|dato|logged|messz|"
    r"created|_at\b|\bwhen\b|moment|врем|дата|时间|時間|日期|時刻|日時|시간|날짜|aika|päivä|čas|czas|rok",
    re.IGNORECASE,
)
_DATE_PATTERN = re.compile(r"[dMy]{1,4}[-/.][dMy]{1,4}[-/.][dMy]{1,4}.*|HH:mm.*", re.IGNORECASE)
"""As SMA's inverters name the form of their dates in the last line of the header."""
_KINDS_OF_VALUE = frozenset(
    ["counter", "analog", "avg", "smp", "min", "max", "tot", "std", "wvc", "ts", "rn", "sum", "inst", "mean"]
)


class Layout(NamedTuple):
    """Rows from `first` on (index into those given) have `width` cells for the columns `names`."""

    names: tuple[str, ...]
    units: tuple[str, ...]
    first: int
    width: int
    pairs: bool = False
    """Whether a decimal comma that nobody quoted makes two cells of each value."""
    comments: bool = False
    date_pattern: str = ""
    score: tuple[float, ...] = ()
    trouble: str = ""
    """Why the header does not fit the rows."""


@functools.lru_cache(maxsize=65_536)
def value_kind(cell: str) -> str:
    """time, number, missing or word."""
    text = cell.strip()
    if not text or text.lower() in MISSING:
        return "missing"
    if is_number(unit_of(shape_of(text))[0]):
        return "number"
    return "time" if kind_of(text).what else "word"


def is_time_name(name: str) -> bool:
    """Whether a column of that name is likely to hold times."""
    return _TIME_NAME.search(name) is not None


def is_comment(row: Sequence[str]) -> bool:
    """Whether a line is a remark: `# station 12`, but not a column named #."""
    first = row[0].lstrip() if row else ""
    return first.startswith(("#", "//")) and first.strip() != "#"


def _blank(row: Sequence[str]) -> bool:
    return not any(cell.strip() for cell in row)


def layout_of_text(lines: Sequence[str], delimiter: str) -> tuple[Dialect, Layout] | None:
    """The dialect in which the lines make the clearest table, and that table."""
    skipped = 0
    while skipped < len(lines) and not lines[skipped].strip():
        skipped += 1
    told = re.fullmatch(r'"?sep=(.)"?\s*', lines[skipped]) if skipped < len(lines) else None
    if told is not None:
        lines = [*[""] * (skipped + 1), *lines[skipped + 1 :]]
    candidates = (delimiter,) if delimiter else (told[1],) if told else _DELIMITERS
    best: tuple[Dialect, Layout] | None = None
    for each in candidates:
        if each in _SPACED:
            found = None if best is not None and best[1].score[0] else _spaced(lines, each)
            if found is not None and (best is None or found[1].score > best[1].score):
                best = found
            continue
        for quote in ('"', "'") if any("'" in line for line in lines[:20]) else ('"',):
            dialect = Dialect(each, quote)
            bad: list[int] = []
            rows = _rows(lines, dialect, bad)
            layout = layout_of(rows)
            if layout is not None:
                # A damaged line below the header belongs to the rows, so that it is told.
                above = max((at for at, row in enumerate(rows[: layout.first]) if row), default=-1)
                layout = layout._replace(first=min([layout.first, *(at for at in bad if at > above)]))
            if layout is not None and (best is None or layout.score > best[1].score):
                best = dialect, layout
    return best


def _spaced(lines: Sequence[str], delimiter: str) -> tuple[Dialect, Layout] | None:
    """A table between whose cells are only spaces: none of its rows may lack a cell, or they have to be aligned."""
    dialect = Dialect(delimiter)
    if delimiter == "aligned":
        filled = [line.rstrip("\r\n") for line in lines if line.strip() and not is_comment([line])]
        dialect = dialect._replace(cuts=cuts_of(filled[-max(2, len(filled) - 1) :]))
        if not dialect.cuts or "\t" in "".join(filled):
            return None
    rows = _rows(lines, dialect)
    layout = layout_of(rows)
    if layout is None or layout.trouble or len(layout.names) != layout.width:
        return None
    if any(row and len(row) != layout.width and not is_comment(row) for row in rows[layout.first :]):
        return None
    return dialect, layout


def _rows(lines: Sequence[str], dialect: Dialect, bad: list[int] | None = None) -> list[list[str]]:
    """A row for each line, so that an index tells the line; what a cell goes on in is empty."""
    rows: list[list[str]] = [[] for _ in lines]
    for chunk in csv_chunks(iter(lines), dialect, 0, len(lines) + 1):
        for row, line in zip(chunk.rows, chunk.lines, strict=True):
            rows[line] = row
        if bad is not None:
            bad += [line for line, _, _ in chunk.bad]
    return rows


def layout_of(rows: Sequence[Sequence[str]]) -> Layout | None:
    """The table in these rows; None where there is none."""
    filled = [at for at, row in enumerate(rows) if not _blank(row)]
    comments = [at for at in filled if is_comment(rows[at])]
    if 2 * len(comments) > len(filled) + 1 and len(filled) - len(comments) < 2:
        comments = []
    plain = [at for at in filled if at not in set(comments)]
    lengths = Counter(len(rows[at]) for at in plain)
    best: Layout | None = None
    for width in sorted(lengths, key=lambda width: -lengths[width] * (width - 1))[:4]:
        found = _of_width(rows, plain, comments, width) if width > 1 else None
        if found is not None and (best is None or found.score > best.score):
            best = found
    return best


def _of_width(rows: Sequence[Sequence[str]], plain: list[int], comments: list[int], width: int) -> Layout | None:
    body = [at for at in plain if len(rows[at]) == width]
    kinds: list[str] = []
    # In a short file the header, or a line below the table, outweighs its rows.
    for part in (body[len(body) // 2 :], body[-len(body) // 4 :], body[-1:], body[-2:-1]):
        kinds = [_column_kind([rows[at][column] for at in part]) for column in range(width)]
        if "time" in kinds:
            break
    else:
        kinds = [_column_kind([rows[at][column] for at in body[len(body) // 2 :]]) for column in range(width)]
    timed = [column for column, kind in enumerate(kinds) if kind == "time"]
    typed = timed or [column for column, kind in enumerate(kinds) if kind == "number"]
    if not typed:
        return None
    wanted = kinds[typed[0]]

    def fits(at: int) -> bool:
        found = [value_kind(rows[at][column]) for column in typed]
        return wanted in found and 2 * found.count("word") <= len(found)

    first = next((at for at in body if fits(at)), None)
    if first is None:
        return None
    fitting = sum(at >= first for at in body) / sum(at >= first for at in plain)
    typed_share = sum(kind != "word" for kind in kinds) / width
    score = (bool(timed), round(fitting, 1), round(fitting * typed_share, 1))
    found = _with_header(rows, [at for at in plain if at < first], first, width, kinds)
    if not found.names:
        remarks = [_uncommented(rows[at]) for at in comments if at < first]
        headers = [cells for cells in remarks if len(cells) == width and "number" not in map(value_kind, cells)]
        if headers:
            found = found._replace(names=tuple(headers[0]), units=tuple(headers[1]) if headers[1:] else ("",) * width)
    names = found.names or ("",) * width
    return found._replace(names=names, comments=bool(comments), score=(*score, not found.trouble))


def _uncommented(row: Sequence[str]) -> list[str]:
    cells = [row[0].lstrip("#/ \t"), *row[1:]]
    return cells[1:] if not cells[0] else cells


def _column_kind(cells: Sequence[str]) -> str:
    found = Counter(map(value_kind, cells))
    filled = sum(found.values()) - found["missing"]
    if not filled:
        return "missing"
    return next((kind for kind in ("time", "number") if found[kind] >= 0.8 * filled), "word")


def _with_header(
    rows: Sequence[Sequence[str]], before: list[int], first: int, width: int, kinds: Sequence[str]
) -> Layout:
    bare = Layout((), (), first, width)
    if not before:
        return bare
    block: list[list[str]] = [list(rows[at]) for at in before]
    pattern = ""
    toa = block[0][0].startswith(("TOA5", "TOACI"))
    if toa:
        block = block[1:]
    else:
        size = len(block[-1])
        end = len(block)
        while end and len(block[end - 1]) == size and (size < 3 or any(block[end - 1][1:])):
            end -= 1
        block = block[end:]
        if block and any(_DATE_PATTERN.fullmatch(cell) for cell in block[-1]):
            pattern = next(cell for cell in block[-1] if _DATE_PATTERN.fullmatch(cell))
            named = [row for row in block[:-1] if not _says_kinds(row)]
            block = [named[-1], block[-1]] if named else block[-1:]
        elif len(block) > 1 and (_filled(block[0]) < _filled(block[1]) or _goes_on_below(block[0], block[1])):
            block = [_below_groups(block[0], block[1]), *block[2:]]
    if not block:
        return bare
    names = [cell.strip() or cell for cell in block[0]]
    units = [cell.strip() for cell in block[1]] if len(block) > 1 and _says_units(block[1]) else []
    rest = [at for at in before[len(before) - len(block) + 1 + bool(units) :] if value_kind(rows[at][-1]) != "word"]
    if rest and not pattern and not toa:
        # Rows whose time is missing are rows, too.
        first = rest[0]
    return _fitted(names, units, rows, first, width, kinds)._replace(date_pattern=pattern)


def _below_groups(groups: Sequence[str], names: Sequence[str]) -> list[str]:
    """Names with the heading that they stand below: Inside Temp, Inside RH, Outside Temp."""
    heading = ""
    found = []
    for group, name in itertools.zip_longest(groups, names, fillvalue=""):
        heading = group.strip() or heading
        repeated = name.strip() and names.count(name) > 1
        found.append(f"{heading} {name.strip()}" if repeated else name if name.strip() else group)
    return found


def _goes_on_below(groups: Sequence[str], names: Sequence[str]) -> bool:
    """Whether a column without a name has one in the next line, as below merged cells."""
    return any(name.strip() and not group.strip() for group, name in zip(groups, names, strict=False))


def _filled(row: Sequence[str]) -> int:
    return sum(bool(cell.strip()) for cell in row)


def _says_kinds(row: Sequence[str]) -> bool:
    cells = [cell.strip().lower() for cell in row if cell.strip()]
    return bool(cells) and all(cell in _KINDS_OF_VALUE for cell in cells)


def _says_units(row: Sequence[str]) -> bool:
    """Whether a line below the names has units: short, and none of them a word that names something."""
    cells = [cell.strip() for cell in row if cell.strip()]
    return bool(cells) and all(len(cell) <= 24 and value_kind(cell) in {"word", "missing"} for cell in cells)


def _fitted(
    names: list[str], units: list[str], rows: Sequence[Sequence[str]], first: int, width: int, kinds: Sequence[str]
) -> Layout:
    """The header for rows of `width` cells, which may have more of them or less."""

    def layout(names: list[str], *, pairs: bool = False, trouble: str = "") -> Layout:
        filled = (units + [""] * len(names))[: len(names)]
        return Layout(tuple(names), tuple(filled), first, width, pairs, trouble=trouble)

    while len(names) > width and not names[-1].strip():
        names.pop()
    if len(names) >= width:
        return layout(names)
    if all(kind == "missing" for kind in kinds[len(names) :]):
        return layout(names + [""] * (width - len(names)))
    time_at = next((at for at, kind in enumerate(kinds) if kind == "time"), 0)
    values = len(names) - 1
    pairs = width == 1 + 2 * values and time_at == 0 and _fractions(rows[first][2::2])
    index = width == len(names) + 1
    under_time = index and time_at > 0 and is_time_name(names[time_at - 1])
    if pairs and not under_time and (is_time_name(names[0]) or not index):
        return layout(names, pairs=True)
    if (
        index
        and not pairs
        and (under_time or not any(map(is_time_name, names)) or kinds[time_at + 1 : time_at + 2] == ["time"])
    ):
        units = units and ["", *units]
        return layout(["", *names])
    return layout(
        names + [""] * (width - len(names)),
        trouble=f"its rows have {width} cells, its header names {len(names)}: {', '.join(names)[:200]}; if a comma "
        "separates the cells and is the decimal sign too, save the file with ; between them",
    )


def _fractions(cells: Sequence[str]) -> bool:
    return bool(cells) and all(cell.strip().isdigit() for cell in cells)
