"""Find a lake's data files on the disk. `*.parquet` would also match the guards and the Delta checkpoints."""

from pathlib import Path

DATA_FILES = "*[0-9].parquet"
"""The pattern of their names within a table's folder, for tests that take a pattern or list an object store."""


def list_data_files(folder: Path) -> list[Path]:
    """Return the sorted data files, live or not, of a table's folder or of all tables below `folder`."""
    return sorted(path for path in folder.rglob(DATA_FILES) if path.parent.parent.name == "tables")
