"""Helpers for backup tests: a small stopped stack, in-process commands and ways to corrupt files."""

import os
import sqlite3
import tarfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
import pytest

import lake
from edgewater.cli.dispatch import command_parser
from lake.commits import open_commits
from lake.tables.staging import PositionUpdate
from tests.repository.sources import ROOT
from tests.support.data.data_files import DATA_FILES

ROWS = 2000
SUM = ROWS * (ROWS - 1) // 2
DATA = Path("edgewater-data")
COPIES = Path("copies")


class Output(NamedTuple):
    """The output of a command."""

    out: str
    err: str


Command = Callable[..., Output]


def make_stack(directory: Path) -> Path:
    """Create a stopped stack with a table, a job's state file, a database and a private key."""
    (directory / "run").mkdir(parents=True)
    (directory / "ca").mkdir(mode=0o700)
    (directory / "ca" / "key.pem").write_text("secret")
    (directory / "ca" / "key.pem").chmod(0o600)
    with closing(sqlite3.connect(directory / "ca" / "ca.sqlite")) as database, database:
        database.execute("CREATE TABLE t (x)")
        database.executemany("INSERT INTO t VALUES (?)", [(x,) for x in range(ROWS)])
    (directory / "ca" / "ca.sqlite").chmod(0o600)
    link = PositionUpdate(
        job="j",
        partition=0,
        origin_transaction=0,
        offset=1,
        topic_id="topic",
        last_record_crc=None,
        state=b"state" * 4000,
    )
    with open_commits(directory / "lake", create=True) as commits:
        commits.write({"t": pa.table({"x": range(ROWS)})}, [link])
    return directory


def run_command(capsys: pytest.CaptureFixture[str], name: str, *words: str | Path) -> Output:
    """Run a command of `edgewater` in this process. Its errors are raised."""
    capsys.readouterr()
    arguments = command_parser(name).parse_args(list(map(str, words)))
    assert arguments.run(arguments) == 0
    return Output(*capsys.readouterr())


def back_up(run: Command, *words: str | Path, folder: Path = COPIES) -> Path:
    """Make a backup and return its path."""
    return Path(run("backup", folder, *words).out.partition(": ")[0])


def total(directory: str | Path, sql: str = "SELECT sum(x) FROM t") -> Any:
    """Return the single value of a query on the stack's lake."""
    with lake.open(Path(directory) / "lake") as data_lake:
        return data_lake.query(sql).arrow().column(0)[0].as_py()


def contents(folder: Path) -> dict[Path, bytes | None]:
    """Return the content of every file in `folder`, and None for every folder."""
    return {path.relative_to(folder): path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


def find(folder: Path, pattern: str = f"lake/tables/t/{DATA_FILES}") -> Path:
    """Return the last file that matches."""
    return max(folder.glob(pattern))


def truncate(path: Path) -> None:
    """Cut the file in half."""
    os.truncate(path, path.stat().st_size // 2)


def flip_bit(path: Path) -> None:
    """Change one bit in the middle of the file."""
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


def zero_out(path: Path) -> None:
    """Overwrite all but both ends, so that the size and the file's signatures stay."""
    content = path.read_bytes()
    path.write_bytes(content[:100] + bytes(len(content) - 200) + content[-100:])


def replace_by_link(path: Path) -> None:
    """Move the file away and leave a symbolic link to it."""
    path.symlink_to(path.rename(Path("elsewhere").absolute()))


def old_backup(folder: Path = COPIES) -> Path:
    """Unpack a backup that release b4a9e3b made of a running stack."""
    with tarfile.open(ROOT / "tests/compatibility/releases/b4a9e3b-backup.tar.xz") as archive:
        archive.extractall(folder)  # noqa: S202 - our own sample
        return folder / archive.getnames()[0]
