"""Read the file of `edgewater agent replay`, and compute the positions at which a later run can resume.

In a text file, a position is a byte offset with the digest of all bytes before it, so a file that has grown is still
recognized. In a spreadsheet or Parquet file, it is a row count with the digest of the whole file.
"""

from __future__ import annotations

import codecs
import hashlib
import json
import math
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from edgewater import limits
from edgewater.errors import RejectError, StopError, quote_value
from edgewater.file_formats import FileOptions, FilePosition, Plan, Question, RejectedRow, plan_file
from edgewater.file_formats.planning.decimal_marks import EarlierRows
from edgewater.file_formats.planning.plan_comparison import give_same_readings
from edgewater.file_formats.reading.compression import FileType, detect_file_type, open_decompressed
from edgewater.file_formats.reading.encodings import DEFAULT_ENCODING
from edgewater.file_formats.reading.number_formats import cell_shape, contradicts_decimal
from edgewater.file_formats.reading.reader import CellCache, read_timed_blocks
from edgewater.protocol.names import check_device
from edgewater.text.escaping import escape_text
from edgewater.text.suggestions import find_closest_name

NAME_BYTES_MAX = 1024
NAMES_BYTES_MAX = 128 * limits.KIB
_LISTED_NAMES_MAX = 20


class ReplayRow(NamedTuple):
    """A parsed row: its first line number, timestamp, device (or "") and values in column order."""

    line: int
    ts_us: int
    device: str
    values: list[float | None]


class RowBlock(NamedTuple):
    """A block of parsed and rejected rows. `line` and `row` count the lines and rows up to the end of the block."""

    rows: list[ReplayRow]
    bad: list[RejectedRow]
    line: int
    row: int


def format_names(names: Sequence[str]) -> str:
    """Join the first names for a message, and say how many more there are."""
    more = len(names) - _LISTED_NAMES_MAX
    return escape_text(", ".join(names[:_LISTED_NAMES_MAX])) + (f" and {more} more" if more > 0 else "")


class ReplayFile:
    """A file to replay. Data appended to an uncompressed text file after it was opened is ignored."""

    def __init__(self, name: str) -> None:
        """Raise StopError if the file is missing, empty or not tabular."""
        if name == "-":
            raise StopError(
                "standard input cannot be replayed: after a crash the same command reads its file again; save it to a "
                "file first"
            )
        self._path = Path(name)
        self.name = self._path.name
        try:
            self._content = detect_file_type(self._path)
        except StopError as error:
            raise StopError(f"{error}{_suggest_similar_file(self._path)}") from None
        self._positions: _BytePositions | _RowPositions = (
            _BytePositions(self._path, self._content) if self._content.kind == "text" else _RowPositions(self._path)
        )
        self._plan: Plan | None = None

    def plan(self, options: FileOptions, format: str = "", earlier: EarlierRows | None = None) -> Plan:
        """Detect the file's format. Raise StopError if it is ambiguous or there is nothing to send."""
        plan = plan_file(self._path, options, numbers_only=True, earlier=earlier)
        if isinstance(plan, Question) and plan.answers[0].field == "start":
            # Numeric timestamps are Unix times unless the user specifies otherwise.
            options = msgspec.structs.replace(options, time_unit="s")
            plan = plan_file(self._path, options, numbers_only=True, earlier=earlier)
        if isinstance(plan, Question):
            raise StopError(f"{plan.text()}\nnothing was sent from this file; choose one of these options")
        self._check_format(plan, format)
        # Do not skip a footer: once the file has grown, those lines will be in the middle of the table.
        table = msgspec.structs.replace(plan.table, footer_line=0, extent=self._positions.size)
        plan = msgspec.structs.replace(plan, table=table)
        self.use_plan(plan)
        return plan

    def use_plan(self, plan: Plan) -> None:
        """Read the file with `plan` instead of the last result of `plan()`. Raise StopError if a name is too long."""
        self._check_names([column.name for column in plan.columns])
        self._plan = plan

    def gives_same_readings(self, old: Plan, new: Plan, position: int) -> bool:
        """Return True if both plans agree on the lines that were complete at `position` (see `line_at`)."""
        return give_same_readings(self._path, old, new, self.count_complete_lines(position))

    def count_complete_lines(self, position: int) -> int:
        return self.line_at(position) - self.has_line_grown(position)

    def _check_format(self, plan: Plan, expected: str) -> None:
        actual = {"json": "jsonl"}.get(plan.table.format, plan.table.format)
        if expected and actual != expected:
            raise StopError(f"file {self._path} is {actual}, not {expected}; omit --format")
        name = codecs.lookup(plan.table.encoding or DEFAULT_ENCODING).name.upper()
        if name.startswith(("UTF-16", "UTF-32")):
            raise StopError(
                f"file {self._path} is {name}; convert it to UTF-8 first: iconv -f {name} -t UTF-8 {self._path.name} > "
                "utf8.csv, or use edgewater import"
            )
        if actual == "jsonl" and not self._is_json_lines():
            raise StopError(
                f"file {self._path} is JSON, but not one object per line; convert it: jq -c '.[]' {self._path.name}, "
                "or use edgewater import"
            )

    def _is_json_lines(self) -> bool:
        assert isinstance(self._positions, _BytePositions), "JSON is text"
        first = next(filter(bytes.strip, self._positions.lines()), b"")
        try:
            return isinstance(json.loads(first), dict)
        except ValueError:
            return False

    def _check_names(self, names: Sequence[str]) -> None:
        sizes = [len(name.encode("utf-8", "replace")) for name in names]
        if max(sizes) > NAME_BYTES_MAX:
            name = names[sizes.index(max(sizes))]
            raise StopError(f"column name {quote_value(name)} is longer than {NAME_BYTES_MAX} bytes; shorten it")
        if sum(sizes) > NAMES_BYTES_MAX:
            raise StopError(
                f"{self._path}: the names of {len(names)} numeric columns have {sum(sizes)} bytes, more than "
                f"{NAMES_BYTES_MAX}; choose some with --columns a,b"
            )

    def read_blocks(self, size: int) -> Iterator[RowBlock]:
        """Yield all rows in blocks of `size`. A row with a non-numeric cell is rejected as a whole."""
        plan = self._plan
        assert plan is not None, "plan() must be called first"
        parsers = [CellCache(column) for column in plan.columns]
        for block, ts, rejected in read_timed_blocks(plan, self._path, FilePosition(), size):
            columns = [block.columns[column.index] for column in plan.columns]
            devices = None if plan.device_index is None else block.columns[plan.device_index]
            rows = []
            for index, (ts_us, *texts) in enumerate(zip(ts, *columns, strict=True)):
                try:
                    device = "" if devices is None else check_device(devices[index].strip())
                    values = [_parse_number(parser, text) for parser, text in zip(parsers, texts, strict=True)]
                except RejectError as error:
                    text = ",".join(column[index] for column in block.columns)
                    rejected.append(RejectedRow(block.lines[index], text, str(error)))
                else:
                    rows.append(ReplayRow(block.lines[index], ts_us, device, values))
            yield RowBlock(rows, rejected, block.line, block.row)

    def digests(self, positions: Iterable[int]) -> dict[int, str]:
        """Return the digest at each of `positions` that lies within the file."""
        return self._positions.digests(positions)

    def line_at(self, position: int) -> int:
        """Return the number of the line (or row) that ends at `position`, which must have been passed to `digests`."""
        return self._positions.line_at(position)

    def has_line_grown(self, position: int) -> bool:
        """Return True if the line that used to end at `position` has since been extended."""
        return self._positions.has_line_grown(position)

    def position_after(self, line: int) -> tuple[int, str]:
        """Return the position after a line (or row), and its digest."""
        return self._positions.position_after(line)


def _parse_number(parser: CellCache, text: str) -> float | None:
    """Parse a cell as float64, or return None if it is empty or infinite. Raise RejectError if it is not a float64."""
    number, other = parser[text]
    if other is not None:
        reason = "is not a number" if number is None else "has no exact float64"
        raise RejectError(f"{parser.column.name}: {quote_value(text.strip())} {reason}")
    if number is not None and math.isinf(number):
        return None

    column = parser.column
    if number and not column.plain and contradicts_decimal(cell_shape(text.strip()), column.decimal):
        raise RejectError(f"{column.name}: {quote_value(text.strip())} is not a number with --decimal {column.decimal}")
    return number


def _suggest_similar_file(path: Path) -> str:
    """Return a "did you mean" hint if `path` is missing and a file with a similar name exists, otherwise ""."""
    try:
        names = [] if path.exists() else [entry.name for entry in islice(path.parent.iterdir(), 10_000)]
    except (OSError, ValueError):
        return ""
    closest = find_closest_name(path.name, names)
    return f" (did you mean {path.parent / closest}?)" if closest else ""


class _RowPositions:
    """Positions in a spreadsheet or Parquet file, as row counts with the digest of the whole file."""

    size = 0

    def __init__(self, path: Path) -> None:
        with path.open("rb") as file:
            self._digest = hashlib.file_digest(file, "sha256").hexdigest()

    def digests(self, positions: Iterable[int]) -> dict[int, str]:
        return dict.fromkeys(positions, self._digest)

    def line_at(self, position: int) -> int:
        return position

    def has_line_grown(self, _position: int) -> bool:
        return False

    def position_after(self, line: int) -> tuple[int, str]:
        return line, self._digest


class _BytePositions:
    """Positions in a text file, as offsets into its uncompressed bytes."""

    def __init__(self, path: Path, content: FileType) -> None:
        self.size = 0 if content.packed else path.stat().st_size
        self._path = path
        self._content = content._replace(extent=self.size)
        self._line_by_position = {0: 0}
        self._grown: set[int] = set()
        self._rewind()

    def lines(self) -> Iterator[bytes]:
        """Yield the lines with their endings. LF, CR LF and CR each end a line, as they do for the reader."""
        with open_decompressed(self._path, self._content) as file:
            partial_line = b""
            while chunk := file.read(limits.MIB):
                lines = (partial_line + chunk).splitlines(keepends=True)
                # The last line may continue in the next chunk, and a final CR may be followed by its LF there.
                partial_line = b"" if lines[-1].endswith(b"\n") else lines.pop()
                yield from lines
            if partial_line:
                yield partial_line

    def digests(self, positions: Iterable[int]) -> dict[int, str]:
        remaining = sorted(set(positions), reverse=True)
        digests: dict[int, str] = {}
        digest = hashlib.sha256()
        offset = 0
        while remaining and remaining[-1] == 0:
            digests[remaining.pop()] = digest.hexdigest()
        for number, line in enumerate(self.lines() if remaining else (), start=1):
            while remaining and remaining[-1] <= offset + len(line):
                end = remaining.pop()
                prefix_digest = digest.copy()
                prefix_digest.update(line[: end - offset])
                digests[end] = prefix_digest.hexdigest()
                self._line_by_position[end] = number
                if line[end - offset :].strip(b"\r\n"):
                    self._grown.add(end)
            if not remaining:
                break
            digest.update(line)
            offset += len(line)
        return digests

    def line_at(self, position: int) -> int:
        return self._line_by_position[position]

    def has_line_grown(self, position: int) -> bool:
        return position in self._grown

    def _rewind(self) -> None:
        self._remaining_lines = self.lines()
        self._digest: Any = hashlib.sha256()
        self._line = self._offset = 0

    def position_after(self, line: int) -> tuple[int, str]:
        if line < self._line:
            self._rewind()
        while self._line < line and (data := b"".join(islice(self._remaining_lines, min(1024, line - self._line)))):
            self._digest.update(data)
            self._offset += len(data)
            self._line = min(line, self._line + 1024)
        return self._offset, self._digest.hexdigest()
