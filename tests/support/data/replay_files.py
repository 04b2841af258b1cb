"""Write and read input files for replay tests."""

from pathlib import Path
from typing import Any

from edge_agent.file_import.replay.replay_file import ReplayFile
from edgewater.file_formats import FileOptions, Plan


def write_input_file(folder: Path, content: bytes | str, name: str = "data.csv") -> Path:
    """Write `content` to a file in `folder`, and return its path."""
    file = folder / name
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    return file


def open_replay_file(
    folder: Path, content: bytes | str, name: str = "data.csv", format: str = "", **options: Any
) -> tuple[ReplayFile, Plan]:
    """Write and open a file, and return it with its plan. By default, the timestamps are in the column `t`."""
    file = ReplayFile(str(write_input_file(folder, content, name)))
    return file, file.plan(FileOptions(**{"time": ("t",), **options}), format)


def values(file: ReplayFile) -> list[tuple[int, int, list[float | None]]]:
    """Return the line number, the time in seconds and the values of each valid row."""
    return [(row.line, row.ts_us // 1_000_000, row.values) for part in file.read_blocks(3) for row in part.rows]


def reasons(file: ReplayFile) -> dict[int, str]:
    """Return the reason why each invalid row was rejected, by line number."""
    return {bad.row: bad.reason for part in file.read_blocks(3) for bad in part.bad}
