"""Durable writes sync every file after its last write and every folder after its last new entry."""

import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from edge_agent.install.launch import switch_version, write_json
from edge_agent.install.steps import write_file
from edgewater.cli.main import main
from edgewater.system.files.durable_folders import make_folder
from edgewater.tls.identity_files import replace_file
from edgewater_server.brokers.log_server.batches import validate_batch
from edgewater_server.fleet.ca.sensor_passwords import add_sensor
from lake.stores import paths
from lake.stores.storage import DirectoryStorage
from lake.tables.staging import PositionUpdate, stage
from lake.transaction_log.records import INLINE_STATE_BYTES_MAX
from tests.unit.edgewater_server.brokers.log_server.log_records import make_batch, make_partition


class Disk:
    """Records the content of each file and folder at its last fsync."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._root = root
        self._synced = {path.stat().st_ino: _held(path) for path in self._paths()}
        for name in ("fsync", "fdatasync"):
            monkeypatch.setattr(os, name, self._sync)

    def _sync(self, file: Any) -> None:
        descriptor = file if isinstance(file, int) else file.fileno()
        self._synced[os.fstat(descriptor).st_ino] = _held(Path(f"/proc/self/fd/{descriptor}"))

    def _paths(self) -> list[Path]:
        return [path for path in (self._root, *self._root.rglob("*")) if not path.is_symlink()]

    def unsafe(self) -> list[str]:
        """Return the paths that have changed since their last fsync."""
        return [str(path) for path in self._paths() if self._synced.get(path.stat().st_ino, []) != _held(path)]


def _held(path: Path) -> object:
    found = path.stat()
    return sorted(os.listdir(path)) if stat.S_ISDIR(found.st_mode) else (found.st_size, found.st_mtime_ns)


def stages(root: Path) -> None:
    """Stage rows, and a state that is too large for the transaction's record."""
    state = b"s" * (INLINE_STATE_BYTES_MAX + 1)
    link = PositionUpdate(
        job="j", partition=0, origin_transaction=0, offset=1, topic_id="t", last_record_crc=7, state=state
    )
    stage(DirectoryStorage(root), paths.new_id(), {}, {"t": pa.table({"a": [1]})}, [link], {})


def recovers(root: Path) -> None:
    """Recover the message log after a kill -9 that came before any sync."""
    make_folder(root / "t-0")
    partition = make_partition(root / "t-0")
    batch = make_batch([b"x"])
    partition.append(validate_batch(batch), batch, None)
    partition.close()
    make_partition(root / "t-0").close()


def switches(root: Path) -> None:
    """Switch the version of the agent that runs next."""
    make_folder(root / "2" / "bin")
    switch_version(root, "2")


@pytest.mark.parametrize(
    "write",
    [
        lambda root: write_json(root / "trial.json", {"new": "2"}), switches,
        lambda root: write_file(root / "agent.toml", "a = 1", 0o600),
        lambda root: replace_file(root / "key.pem", "key"),
        lambda root: make_folder(root / "a" / "b"),
        lambda root: add_sensor(root / "passwords", "plug"),
        stages, recovers,
    ],
    ids=["trial", "version", "settings", "identity", "folder", "sensors", "lake", "log"],
)  # fmt: skip
def test_durable_write_leaves_nothing_unsynced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, write: Callable[[Path], object]
) -> None:
    disk = Disk(tmp_path, monkeypatch)
    write(tmp_path)
    assert list(tmp_path.iterdir())
    assert disk.unsafe() == []


@pytest.mark.parametrize("command", ["init sites/plant", "functions new boiler", "jobs new heat"])
def test_command_syncs_the_files_that_it_creates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    monkeypatch.chdir(tmp_path)
    disk = Disk(tmp_path, monkeypatch)

    assert main(command.split()) == 0
    assert list(tmp_path.rglob("*.py"))
    assert disk.unsafe() == []
