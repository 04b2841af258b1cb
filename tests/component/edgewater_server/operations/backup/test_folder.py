"""Where backups and restores are written: `--keep`, unusual folders, killed processes and full disks."""

import errno
import functools
import os
import shutil
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edgewater.errors import StopError
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.operations.backup.folder import StackIdentity, working_folder
from edgewater_server.stack_files.data_directory import DirectoryLock
from tests.support.cases import as_extended
from tests.support.data.backups import (
    COPIES,
    DATA,
    SUM,
    Command,
    back_up,
    contents,
    make_stack,
    run_command,
    total,
    truncate,
)


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_stack(tmp_path_factory.mktemp("template"))


@pytest.fixture
def run(template: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Command:
    """Run commands in a folder that has a stack at the default place."""
    monkeypatch.chdir(tmp_path)
    shutil.copytree(template, DATA)
    return functools.partial(run_command, capsys)


# --keep


def test_keep_deletes_the_oldest_whatever_the_clock_says(run: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    made, gmtime = [], time.gmtime
    for at in (4e9, 3e9, 1e9, 1e9):
        monkeypatch.setattr(time, "gmtime", lambda _=None, at=at: gmtime(at))
        made.append(back_up(run, "--keep", "2"))
        assert set(COPIES.iterdir()) == set(made[-2:])
    assert len(set(made)) == 4


def test_keep_leaves_other_stacks_and_renamed_or_unreadable_backups(run: Command) -> None:
    DATA.rename("first")
    make_stack(DATA)
    other = back_up(run)
    shutil.rmtree(DATA)
    Path("first").rename(DATA)
    renamed, unreadable, _ = back_up(run).rename(COPIES / "edgewater-before-upgrade"), back_up(run), back_up(run)
    truncate(unreadable / "backup.json")
    output = run("backup", COPIES, "--keep", "1")
    assert set(COPIES.iterdir()) == {other, renamed, unreadable, Path(output.out.partition(": ")[0])}
    assert f"kept {unreadable}" in output.err


@pytest.mark.parametrize("change", ["move", "restore", "host name"])
def test_keep_continues_after_a_change_to_the_stack(run: Command, monkeypatch: pytest.MonkeyPatch, change: str) -> None:
    first, directory = back_up(run), DATA
    if change == "move":
        directory = DATA.rename("moved")
    elif change == "restore":
        DATA.rename("before")
        run("restore", first)
    else:
        monkeypatch.setattr(socket, "gethostname", lambda: "next-container")
    new = back_up(run, "--dir", directory, "--keep", "1")
    assert list(COPIES.iterdir()) == [new]


@pytest.mark.parametrize("how", ["restore", "cp -r"])
def test_keep_separates_a_clone_from_its_original(run: Command, how: str) -> None:
    original = back_up(run)
    if how == "restore":
        run("restore", original, "--dir", "clone")
    else:
        shutil.copytree(DATA, "clone")
    assert "made from another directory" in run("backup", COPIES, "--dir", "clone", "--keep", "1").err
    (clone,) = set(COPIES.iterdir()) - {original}
    assert original.exists()
    new = back_up(run, "--keep", "1")
    assert set(COPIES.iterdir()) == {clone, new}


def test_keep_leaves_backups_of_the_original_on_another_machine(run: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    original = back_up(run)
    shutil.rmtree(DATA)
    monkeypatch.setattr(socket, "gethostname", lambda: "another-machine")
    run("restore", original)
    back_up(run, "--keep", "1")
    assert original.exists()


def test_keep_leaves_backups_of_a_clone_with_the_same_host_name_and_path(run: Command) -> None:
    first = back_up(run)
    DATA.rename("machine-1")
    run("restore", first)
    clone = back_up(run)
    shutil.rmtree(DATA)
    Path("machine-1").rename(DATA)
    new = back_up(run, "--keep", "1")
    assert set(COPIES.iterdir()) == {clone, new}


# Places


@pytest.mark.parametrize(
    "folder", ["edgewater-data", "link", *as_extended("edgewater-data/ca", "edgewater-data/backups/nightly")]
)
def test_backups_inside_the_stack_do_not_contain_each_other(run: Command, folder: str) -> None:
    expected = set(contents(back_up(run)))
    (DATA / "linked").mkdir()
    Path("link").symlink_to(DATA / "linked")
    back_up(run, folder=Path(folder)).rename(Path(folder, "renamed"))
    for target in (Path(folder), Path(folder), COPIES):
        assert set(contents(back_up(run, folder=target))) == expected


@pytest.mark.parametrize("folder", ["lake/tables/backups", "log", "run"])
def test_backup_refuses_a_folder_that_the_stack_manages(run: Command, folder: str) -> None:
    with pytest.raises(StopError, match="backups cannot be stored inside"):
        back_up(run, folder=DATA / folder)


@pytest.mark.parametrize("name", ["link", ".", *as_extended("../disk")])
def test_restore_fills_an_empty_directory_without_replacing_it(
    run: Command, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    backup, disk = back_up(run).absolute(), Path("disk").absolute()
    (disk / "lost+found").mkdir(parents=True)
    Path("link").symlink_to(disk)
    inode = disk.stat().st_ino
    if name != "link":
        monkeypatch.chdir(disk)
    run("restore", backup, "--dir", name)
    assert (total(disk), disk.stat().st_ino) == (SUM, inode)


def test_restore_accepts_a_directory_that_holds_only_its_backups(run: Command) -> None:
    backup = back_up(run, folder=DATA / "backups")
    for name in ("ca", "lake", "run"):
        shutil.rmtree(DATA / name)
    run("restore", backup)
    assert total(DATA) == SUM
    run("backup", "--verify", backup)


def test_restore_refuses_an_unsuitable_target_and_changes_nothing(run: Command, tmp_path: Path) -> None:
    backup = back_up(run)
    Path("dangling").symlink_to("unmounted/data")
    with closing(DirectoryLock(Path("locked"))):
        before = contents(tmp_path)
        for words, message in [
            ([], "is not empty"),
            (["--dir", backup / "new"], "is inside the backup"),
            (["--dir", "dangling"], "does not exist"),
            (["--dir", DATA / "ca/key.pem"], "is not a directory"),
            (["--dir", "locked"], "is in use"),
            (["--dir", "new", "--lake", DATA / "lake"], "already a lake"),
        ]:
            with pytest.raises(StopError, match=message):
                run("restore", backup, *words)
        assert contents(tmp_path) == before


# Interruptions


def states_during(action: Callable[[], object], folder: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Run `action`, then put `folder` into each state in which a kill before a rename or deletion would leave it."""
    states: list[dict[Path, bytes | None]] = []

    def recording(function: Callable[..., Any]) -> Callable[..., Any]:
        def record(*arguments: Any, **options: Any) -> Any:
            states.append(contents(folder))
            return function(*arguments, **options)

        return record

    with monkeypatch.context() as patch:
        for name in ("rename", "unlink", "link"):
            patch.setattr(os, name, recording(getattr(os, name)))
        action()
    assert len(states) >= 4
    for state in states:
        shutil.rmtree(folder)
        folder.mkdir()
        for path, content in sorted(state.items()):
            if content is None:
                (folder / path).mkdir()
            else:
                (folder / path).write_bytes(content)
        yield


def test_killed_backup_leaves_only_intact_backups_and_the_next_one_cleans_up(
    run: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    back_up(run)
    for _ in states_during(lambda: back_up(run, "--keep", "1"), COPIES, monkeypatch):
        named = [path for path in COPIES.iterdir() if path.suffix != ".partial"]
        assert named
        for backup in named:
            run("backup", "--verify", backup)
        new = back_up(run, "--keep", "1")
        assert list(COPIES.iterdir()) == [new]


def test_backup_leaves_the_folder_of_a_running_backup_alone(run: Command) -> None:
    COPIES.mkdir()
    with working_folder(COPIES, StackIdentity.load(DATA, str(DATA / "lake"))) as running:
        back_up(run, "--keep", "1")
        assert running.exists()


def test_killed_restore_cannot_be_started_and_can_be_repeated(run: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    backup, target, unfinished = back_up(run), Path("new"), 0
    for _ in states_during(lambda: run("restore", backup, "--dir", target), target, monkeypatch):
        if (target / "restore.partial").exists():
            unfinished += 1
            StatusFile(target / "run", "up").write(UpStatus())  # as `up` does before it takes the lock
            with pytest.raises(StopError, match="has not finished"):
                DirectoryLock(target)
            with pytest.raises(StopError, match="has not finished"):
                back_up(run, "--dir", target)
            run("restore", backup, "--dir", target)
        assert total(target) == SUM
        assert (target / "ca/key.pem").read_text() == "secret"
    assert unfinished >= 4


def test_restore_succeeds_although_up_is_started_meanwhile(run: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    backup, copy = back_up(run), shutil.copyfileobj

    def start_up_then_copy(*arguments: Any) -> None:
        StatusFile("new/run", "up").write(UpStatus())
        copy(*arguments)

    monkeypatch.setattr(shutil, "copyfileobj", start_up_then_copy)
    run("restore", backup, "--dir", "new")
    assert total("new") == SUM


def test_killed_upload_is_replaced_completely_by_the_next_restore(
    run: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    older, bucket, repeated = back_up(run), Path("bucket"), 0
    with lake.open(DATA / "lake") as here:
        here.commit({"t": pa.table({"x": [1]})})
    newer = back_up(run)
    for _ in states_during(lambda: run("restore", newer, "--dir", "new", "--lake", "bucket/lake"), bucket, monkeypatch):
        if not (bucket / "lake/lake.json").exists():
            repeated += 1
            run("restore", older, "--dir", f"new-{repeated}", "--lake", "bucket/lake")
            assert total(bucket) == SUM
    assert repeated >= 2


@pytest.mark.parametrize("command", ["backup", "restore"])
def test_full_disk_at_any_write_leaves_nothing_behind(
    run: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, command: str
) -> None:
    backup = back_up(run)
    words = ["backup", COPIES, "--keep", "1"] if command == "backup" else ["restore", backup, "--dir", "new"]
    before, copy, writes_left = contents(tmp_path), shutil.copyfileobj, 0

    def copy_until_full(*arguments: Any) -> None:
        nonlocal writes_left
        writes_left -= 1
        if writes_left < 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        copy(*arguments)

    monkeypatch.setattr(shutil, "copyfileobj", copy_until_full)
    for allowed in range(4):
        writes_left = allowed
        with pytest.raises(StopError, match="No space left on device"):
            run(*words)
        assert contents(tmp_path) == before
