"""The file of `edgewater agent replay`: how it is read, and the positions by which a later run goes on in it.

A position of a text file is a number of bytes, and its digest that of all bytes before it: so a file that has grown is
known again. Of a spreadsheet or a Parquet file it is a number of rows, with the digest of the whole file.
"""

from __future__ import annotations

import difflib
import hashlib
import json
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from edgewater import limits
from edgewater.errors import RejectError, StopError, quoted
from edgewater.file_formats import Options, Plan, Position, Question, Rejected, plan_of
from edgewater.file_formats.compression import Content, content_of, opened
from edgewater.file_formats.reader import Cells, timed
from edgewater.protocol.names import check_device
from edgewater.text.escaping import escaped

__all__ = ["Part", "ReplayFile", "Row", "listed"]

NAME_BYTES_MAX = 1024
NAMES_BYTES_MAX = 128 * limits.KIB
_SHOWN_NAMES = 20


class Row(NamedTuple):
    """One row: the line where it begins, its time, its device (or ""), and its values in the order of the columns."""

    line: int
    ts_us: int
    device: str
    values: list[float | None]


class Part(NamedTuple):
    """Some rows, and the lines among them that are none. `line` and `row` count what of the file is behind them."""

    rows: list[Row]
    bad: list[Rejected]
    line: int
    row: int


def listed(names: Sequence[str]) -> str:
    """The first names, for a message."""
    more = len(names) - _SHOWN_NAMES
    return escaped(", ".join(names[:_SHOWN_NAMES])) + (f" and {more} more" if more > 0 else "")


class ReplayFile:
    """One file, as long as it is when it is opened."""

    def __init__(self, name: str) -> None:
        """StopError: not there, empty, or nothing that holds a table."""
        if name == "-":
            raise StopError(
                "standard input cannot be replayed: after a crash the same command reads its file again; save it to a "
                "file first"
            )
        self._path = Path(name)
        try:
            self._content = content_of(self._path)
        except StopError as error:
            raise StopError(f"{error}{_beside(self._path)}") from None
        self._marks: _TextMarks | _WholeMarks = (
            _TextMarks(self._path, self._content) if self._content.kind == "text" else _WholeMarks(self._path)
        )
        self._plan: Plan | None = None

    # -- what it says ------------------------------------------------------------------------------------------

    def plan(self, options: Options, format: str = "") -> Plan:
        """Find out how it is read. StopError: two ways fit, or there is nothing to send."""
        plan = plan_of(self._path, options, numbers_only=True)
        if isinstance(plan, Question) and plan.answers[0].field == "start":
            # Times that are numbers count from 1970, unless somebody says otherwise.
            plan = plan_of(self._path, msgspec.structs.replace(options, time_unit="s"), numbers_only=True)
        if isinstance(plan, Question):
            raise StopError(f"{plan.text()}\nnothing of it was sent; say which with the option")
        self._check_format(plan, format)
        self._check_names([column.name for column in plan.columns])
        # What is below a table now may stand between its rows tomorrow.
        table = msgspec.structs.replace(plan.table, footer_line=0, extent=self._marks.size)
        self._plan = msgspec.structs.replace(plan, table=table)
        return self._plan

    def _check_format(self, plan: Plan, wanted: str) -> None:
        found = {"json": "jsonl"}.get(plan.table.format, plan.table.format)
        if wanted and found != wanted:
            raise StopError(f"file {self._path} is {found}, not {wanted}; leave --format away")
        if plan.table.encoding.startswith(("utf-16", "utf-32")):
            name = plan.table.encoding.upper()
            raise StopError(
                f"file {self._path} is {name}; make it UTF-8 first: iconv -f {name} -t UTF-8 {self._path.name} > "
                "utf8.csv, or take edgewater import"
            )
        if found == "jsonl" and not self._is_json_lines():
            raise StopError(
                f"file {self._path} is JSON, but not an object a line; make it so: jq -c '.[]' {self._path.name}, or "
                "take edgewater import"
            )

    def _is_json_lines(self) -> bool:
        assert isinstance(self._marks, _TextMarks), "JSON is text"
        first = next(filter(bytes.strip, self._marks.lines()), b"")
        try:
            return isinstance(json.loads(first), dict)
        except ValueError:
            return False

    def _check_names(self, names: Sequence[str]) -> None:
        sizes = [len(name.encode("utf-8", "replace")) for name in names]
        if max(sizes) > NAME_BYTES_MAX:
            name = names[sizes.index(max(sizes))]
            raise StopError(f"column name {quoted(name)} is longer than {NAME_BYTES_MAX} bytes; shorten it")
        if sum(sizes) > NAMES_BYTES_MAX:
            raise StopError(
                f"{self._path}: the names of {len(names)} numeric columns have {sum(sizes)} bytes, more than "
                f"{NAMES_BYTES_MAX}; choose some with --columns a,b"
            )

    def parts(self, size: int) -> Iterator[Part]:
        """All of its rows, so many at once. One with a cell that is no number is a bad one as a whole."""
        plan = self._plan
        assert plan is not None, "it was planned"
        cells = [Cells(column) for column in plan.columns]
        for block, ts, rejected in timed(plan, self._path, Position(), size):
            columns = [block.columns[column.index] for column in plan.columns]
            devices = None if plan.device_index is None else block.columns[plan.device_index]
            rows = []
            for at, (ts_us, *texts) in enumerate(zip(ts, *columns, strict=True)):
                try:
                    device = "" if devices is None else check_device(devices[at].strip())
                    values = [_number(known, text) for known, text in zip(cells, texts, strict=True)]
                except RejectError as error:
                    text = ",".join(column[at] for column in block.columns)
                    rejected.append(Rejected(block.lines[at], text, str(error)))
                else:
                    rows.append(Row(block.lines[at], ts_us, device, values))
            yield Part(rows, rejected, block.line, block.row)

    # -- positions ---------------------------------------------------------------------------------------------

    def digests(self, positions: Iterable[int]) -> dict[int, str]:
        """Position -> digest, for those that lie in the file."""
        return self._marks.digests(positions)

    def line_of(self, position: int) -> int:
        """Up to which line (or row) a position reaches, of those whose digests were asked for."""
        return self._marks.line_of(position)

    def goes_on(self, position: int) -> bool:
        """Whether the line that ended at this position has grown since."""
        return self._marks.goes_on(position)

    def position_of(self, line: int) -> tuple[int, str]:
        """The position behind a line (or row), and its digest."""
        return self._marks.position_of(line)


def _number(known: Cells, text: str) -> float | None:
    """A cell as float64, None for an empty one. RejectError: it is none that float64 holds."""
    number, other = known[text]
    if other is not None:
        reason = "is no number" if number is None else "has no exact float64"
        raise RejectError(f"{known.column.name}: {quoted(text.strip())} {reason}")
    return number


def _beside(path: Path) -> str:
    """A file with nearly that name, when there is none with it."""
    try:
        known = [] if path.exists() else [each.name for each in islice(path.parent.iterdir(), 10_000)]
    except (OSError, ValueError):
        return ""
    near = difflib.get_close_matches(path.name, known, n=1)
    return f" (did you mean {path.parent / near[0]}?)" if near else ""


class _WholeMarks:
    """Positions of a file that changes everywhere when a row is added: rows, with the digest of all of it."""

    size = 0

    def __init__(self, path: Path) -> None:
        with path.open("rb") as file:
            self._digest = hashlib.file_digest(file, "sha256").hexdigest()

    def digests(self, positions: Iterable[int]) -> dict[int, str]:
        return dict.fromkeys(positions, self._digest)

    def line_of(self, position: int) -> int:
        return position

    def goes_on(self, _position: int) -> bool:
        return False

    def position_of(self, line: int) -> tuple[int, str]:
        return line, self._digest


class _TextMarks:
    """Positions of a text file: its bytes as they are unpacked."""

    def __init__(self, path: Path, content: Content) -> None:
        self.size = 0 if content.packed else path.stat().st_size
        self._path = path
        self._content = content._replace(extent=self.size)
        self._lines_of = {0: 0}
        self._grown: set[int] = set()
        self._begin()

    def lines(self) -> Iterator[bytes]:
        """Its lines with their ends: LF, CR LF or CR, as the reader counts them."""
        with opened(self._path, self._content) as file:
            rest = b""
            while piece := file.read(limits.MIB):
                found = (rest + piece).splitlines(keepends=True)
                # The last one may go on, and a CR may have its LF, in the next piece.
                rest = b"" if found[-1].endswith(b"\n") else found.pop()
                yield from found
            if rest:
                yield rest

    def digests(self, positions: Iterable[int]) -> dict[int, str]:
        wanted = sorted(set(positions), reverse=True)
        found: dict[int, str] = {}
        digest, at = hashlib.sha256(), 0
        while wanted and wanted[-1] == 0:
            found[wanted.pop()] = digest.hexdigest()
        for number, line in enumerate(self.lines() if wanted else (), start=1):
            while wanted and wanted[-1] <= at + len(line):
                end = wanted.pop()
                part = digest.copy()
                part.update(line[: end - at])
                found[end] = part.hexdigest()
                self._lines_of[end] = number
                if line[end - at :].strip(b"\r\n"):
                    self._grown.add(end)
            if not wanted:
                break
            digest.update(line)
            at += len(line)
        return found

    def line_of(self, position: int) -> int:
        return self._lines_of[position]

    def goes_on(self, position: int) -> bool:
        return position in self._grown

    def _begin(self) -> None:
        self._rest = self.lines()
        self._digest: Any = hashlib.sha256()
        self._line = self._offset = 0

    def position_of(self, line: int) -> tuple[int, str]:
        if line < self._line:
            self._begin()
        while self._line < line and (data := b"".join(islice(self._rest, min(1024, line - self._line)))):
            self._digest.update(data)
            self._offset += len(data)
            self._line = min(line, self._line + 1024)
        return self._offset, self._digest.hexdigest()
