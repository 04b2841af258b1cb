"""`edgewater backup`, `backup --verify` and `restore` on stopped stacks: damage, retention, targets, interruptions."""

from __future__ import annotations

import errno
import json
import os
import shutil
import socket
import sqlite3
import tarfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa
import pytest

import lake
from deploy.stack.backup_folder import StackIdentity, backups_in, working_folder
from deploy.stack.backup_manifest import read_manifest, write_manifest
from deploy.stack.directory import DirectoryLock
from edgewater.cli.running import command_parser
from edgewater.errors import StopError
from lake.commits import open_commits
from lake.tables.staging import Link
from tests.house.sources import ROOT

ROWS = 2000
SUM = ROWS * (ROWS - 1) // 2
DATA = Path("edgewater-data")
COPIES = Path("copies")


class Output(NamedTuple):
    """What a command has printed."""

    out: str
    err: str


Command = Callable[..., Output]


def make_stack(directory: Path) -> None:
    """Create a stopped stack with a table, a job's state file, a database and a private key."""
    (directory / "run").mkdir(parents=True)
    (directory / "ca").mkdir(mode=0o700)
    (directory / "ca" / "key.pem").write_text("secret")
    (directory / "ca" / "key.pem").chmod(0o600)
    with closing(sqlite3.connect(directory / "ca" / "ca.sqlite")) as database, database:
        database.execute("CREATE TABLE t (x)")
        database.executemany("INSERT INTO t VALUES (?)", [(x,) for x in range(ROWS)])
    (directory / "ca" / "ca.sqlite").chmod(0o600)
    link = Link(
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


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("template") / DATA
    make_stack(directory)
    return directory


@pytest.fixture
def run(template: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Command:
    """Run a command in this process, in a folder that has a stack at the default place."""
    monkeypatch.chdir(tmp_path)
    shutil.copytree(template, DATA)

    def run_command(name: str, *words: str | Path) -> Output:
        capsys.readouterr()
        arguments = command_parser(name).parse_args(list(map(str, words)))
        assert arguments.run(arguments) == 0
        return Output(*capsys.readouterr())

    return run_command


def back_up(run: Command, *words: str | Path, folder: Path = COPIES) -> Path:
    return Path(run("backup", folder, *words).out.partition(": ")[0])


def total(directory: str | Path, sql: str = "SELECT sum(x) FROM t") -> Any:
    with lake.open(Path(directory) / "lake") as here:
        return here.query(sql).arrow().column(0)[0].as_py()


def contents(folder: Path) -> dict[Path, bytes | None]:
    return {path.relative_to(folder): path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


def find(folder: Path, pattern: str = "lake/tables/t/*.parquet") -> Path:
    return max(folder.glob(pattern))


def truncate(path: Path) -> None:
    os.truncate(path, path.stat().st_size // 2)


def flip_bit(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


def zero_out(path: Path) -> None:
    """Overwrite all but both ends, so that the size and the file's signatures stay."""
    content = path.read_bytes()
    path.write_bytes(content[:100] + bytes(len(content) - 200) + content[-100:])


def replace_by_link(path: Path) -> None:
    path.symlink_to(path.rename(Path("elsewhere").absolute()))


def old_backup(folder: Path = COPIES) -> Path:
    """Unpack a backup that release b4a9e3b made of a running stack."""
    with tarfile.open(ROOT / "tests/released/b4a9e3b-backup.tar.xz") as archive:
        archive.extractall(folder)  # noqa: S202 - our own sample
        return folder / archive.getnames()[0]


# Verification


def test_restore_reproduces_rows_databases_and_modes_even_if_the_backup_lost_its_modes(run: Command) -> None:
    DATA.chmod(0o750)
    backup = back_up(run)
    assert backup.stat().st_mode & 0o777 == 0o700
    assert (backup / "ca/key.pem").stat().st_mode & 0o777 == (backup / "ca/ca.sqlite").stat().st_mode & 0o777 == 0o600
    for path in backup.rglob("*"):
        path.chmod(0o777)
    before = contents(backup)
    assert "no damage found" in run("backup", "--verify", backup).out
    assert run("restore", backup, "--dir", "new").err == ""
    assert contents(backup) == before
    assert sorted(os.listdir("new")) == ["ca", "lake", "run"]
    assert total("new") == SUM
    with closing(sqlite3.connect("new/ca/ca.sqlite")) as database:
        assert database.execute("SELECT sum(x) FROM t").fetchone() == (SUM,)
    modes = [Path("new", path).stat().st_mode & 0o777 for path in (".", "ca", "ca/key.pem", "ca/ca.sqlite")]
    assert modes == [0o750, 0o700, 0o600, 0o600]


@pytest.mark.parametrize("damage", [truncate, flip_bit, Path.unlink, replace_by_link])
def test_verify_and_restore_reject_damage_to_any_file(run: Command, damage: Callable[[Path], None]) -> None:
    backup = back_up(run)
    files = [path for path in backup.rglob("*") if path.is_file()]
    assert len(files) >= 8
    for path in files:
        if path.name == "backup.json" and damage is replace_by_link:
            continue
        content = path.read_bytes()
        damage(path)
        for command in (["backup", "--verify", backup], ["restore", backup, "--dir", "new/data"]):
            with pytest.raises(StopError, match=path.name):
                run(*command)
        assert not Path("new").exists()
        path.unlink(missing_ok=True)
        path.write_bytes(content)


def test_restore_ignores_and_reports_files_added_to_the_backup(run: Command) -> None:
    backup = back_up(run)
    with lake.open(backup / "lake") as here:
        here.commit({"t": pa.table({"x": [1]})})
    assert "ignoring" in run("restore", backup, "--dir", "new").err
    assert total("new") == SUM


@pytest.mark.parametrize(
    "edit",
    [
        lambda manifest: [],
        lambda manifest: {**manifest, "files": dict(list(manifest["files"].items())[1:])},
        lambda manifest: {key: value for key, value in manifest.items() if key != "files"},
        lambda manifest: {**manifest, "version": 1},
        lambda manifest: {**manifest, "transaction": None},
        lambda manifest: {**manifest, "folders": {**manifest["folders"], "ca": 0o755}},
    ],
)
def test_restore_rejects_a_damaged_manifest(run: Command, edit: Callable[[Any], Any]) -> None:
    path = back_up(run) / "backup.json"
    path.write_text(json.dumps(edit(json.loads(path.read_text()))))
    with pytest.raises(StopError, match=r"manifest .* is damaged"):
        run("restore", path.parent, "--dir", "new")


@pytest.mark.parametrize("name", ["../outside", "ca/../../outside", "{tmp}/outside", "unlisted/outside", "", "a\0"])
def test_restore_rejects_a_manifest_with_a_path_outside_the_backup(run: Command, tmp_path: Path, name: str) -> None:
    backup, name = back_up(run), name.format(tmp=tmp_path)
    manifest = read_manifest(backup)
    (backup / "backup.json").unlink()
    files = {**manifest.files, name: manifest.files["ca/key.pem"]}
    write_manifest(backup, msgspec.structs.replace(manifest, files=files))
    with pytest.raises(StopError, match=r"is not a path inside the backup|is not listed"):
        run("restore", backup, "--dir", "new")


def test_restore_explains_a_newer_format_and_a_folder_of_backups(run: Command) -> None:
    backup = back_up(run)
    with pytest.raises(StopError, match=f"the newest in it is {backup}"):
        run("restore", COPIES, "--dir", "new")
    (backup / "backup.json").write_text('{"format": "edgewater-backup", "version": 3, "edgewater": "9.0"}')
    with pytest.raises(StopError, match=r"made by Edgewater 9\.0; upgrade"):
        run("restore", backup, "--dir", "new")


# Damage that a new backup meets


def test_backup_links_an_intact_file_of_the_previous_backup(run: Command) -> None:
    assert find(back_up(run)).samefile(find(back_up(run)))


@pytest.mark.parametrize("damage", [truncate, flip_bit, Path.unlink])
def test_backup_does_not_inherit_damage(run: Command, damage: Callable[[Path], None]) -> None:
    damage(find(back_up(run)))
    assert "copying it from the lake again" in run("backup", COPIES, "--keep", "1").err
    (backup,) = backups_in(COPIES)
    run("restore", backup, "--dir", "new")
    assert total("new") == SUM


@pytest.mark.parametrize("damage", [truncate, flip_bit, Path.unlink])
@pytest.mark.parametrize("has_links", [True, False])
def test_backup_reports_a_damaged_table_file_and_uses_the_previous_copy(
    run: Command, monkeypatch: pytest.MonkeyPatch, damage: Callable[[Path], None], has_links: bool
) -> None:
    def refuse_link(*_: object) -> None:
        raise PermissionError(errno.EPERM, "no hard links")

    back_up(run)
    path = find(DATA)
    damage(path)
    with monkeypatch.context() as patch:
        if not has_links:
            patch.setattr(os, "link", refuse_link)
        assert f"{path} is damaged or missing" in run("backup", COPIES, "--keep", "1").err
    run("restore", *backups_in(COPIES), "--dir", "new")
    assert total("new") == SUM


def test_backup_fails_if_the_lake_and_the_previous_backup_are_both_damaged(run: Command) -> None:
    truncate(find(back_up(run)))
    flip_bit(find(DATA))
    with pytest.raises(StopError, match="is damaged, and so is its copy"):
        back_up(run)


@pytest.mark.parametrize(
    ("pattern", "damage"),
    [
        ("lake/tables/t/*.parquet", truncate),
        ("lake/tables/t/*.parquet", zero_out),
        ("lake/tables/t/*.parquet", Path.unlink),
        ("lake/tables/t/_delta_log/*.json", truncate),
        ("lake/tables/t/_delta_log/*.json", Path.unlink),
        ("lake/states/*", flip_bit),
        ("ca/ca.sqlite", zero_out),
        ("ca/ca.sqlite", truncate),
    ],
)
def test_backup_of_a_damaged_stack_fails_and_leaves_nothing(
    run: Command, pattern: str, damage: Callable[[Path], None]
) -> None:
    damage(find(DATA, pattern))
    with pytest.raises(StopError, match=r"no backup was made.*(damaged|malformed)"):
        back_up(run)
    assert os.listdir(COPIES) == []


def test_backup_copies_a_renamed_damaged_database_and_linked_folders(run: Command) -> None:
    zero_out((DATA / "ca/ca.sqlite").rename(DATA / "ca/ca.sqlite.damaged"))
    Path("disk").mkdir()
    name = os.fsdecode(b"not-utf8-\xff-journal")
    Path("disk", name).write_text("rows")
    Path("disk/loop").symlink_to(Path("disk").absolute())
    (DATA / "ca/linked").symlink_to(Path("disk").absolute())
    run("restore", back_up(run), "--dir", "new")
    assert Path("new/ca/ca.sqlite.damaged").read_bytes() == (DATA / "ca/ca.sqlite.damaged").read_bytes()
    assert contents(Path("new/ca/linked")) == {Path(name): b"rows"}


# Backups of release b4a9e3b


def test_old_backup_restores_with_a_note(run: Command) -> None:
    backup = old_backup()
    before = contents(backup)
    assert "has no checksums" in run("backup", "--verify", backup).err
    assert "has no checksums" in run("restore", backup, "--dir", "new").err
    assert total("new", "SELECT list(value ORDER BY value) FROM readings") == list(range(1, 10))
    assert Path("new/agent/press/spool.sqlite").read_bytes() == before[Path("agent/press/spool.sqlite")]
    assert contents(backup) == before


@pytest.mark.parametrize(
    ("pattern", "damage"),
    [
        ("lake/tables/readings/*.parquet", zero_out),
        ("lake/tables/readings/*.parquet", Path.unlink),
        ("lake/tables/readings/_delta_log/*.json", truncate),
        ("lake/transactions/checkpoints/*", Path.unlink),
        ("lake/lake.json", Path.unlink),
        ("log/catalog.sqlite", Path.unlink),
        ("agent/press/spool.sqlite", truncate),
    ],
)
def test_damaged_old_backup_is_not_restored(run: Command, pattern: str, damage: Callable[[Path], None]) -> None:
    backup = old_backup()
    damage(find(backup, pattern))
    with pytest.raises(StopError, match="damaged or incomplete"):
        run("restore", backup, "--dir", "new")
    assert not Path("new").exists()


def test_old_backup_shares_only_intact_files_and_is_deleted_only_by_its_stack(run: Command) -> None:
    old = old_backup()
    manifest = json.loads((old / "backup.json").read_text())
    (old / "backup.json").write_text(json.dumps({**manifest, "lake": str(Path("new/lake").absolute())}))
    run("restore", old, "--dir", "new")
    damaged, intact = sorted(old.glob("lake/tables/readings/*.parquet"))
    flip_bit(damaged)
    back_up(run, "--keep", "1")
    new = back_up(run, "--dir", "new")
    assert (new / intact.relative_to(old)).samefile(intact)
    assert (new / damaged.relative_to(old)).read_bytes() == Path("new", damaged.relative_to(old)).read_bytes()
    assert f"deleted {old}\n" in run("backup", COPIES, "--dir", "new", "--keep", "2").out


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


@pytest.mark.parametrize("folder", ["edgewater-data", "edgewater-data/ca", "edgewater-data/backups/nightly", "link"])
def test_backups_inside_the_stack_do_not_contain_each_other(run: Command, folder: str) -> None:
    expected = set(contents(back_up(run)))
    (DATA / "linked").mkdir()
    Path("link").symlink_to(DATA / "linked")
    back_up(run, folder=Path(folder)).rename(Path(folder, "renamed"))
    for target in (Path(folder), Path(folder), COPIES):
        assert set(contents(back_up(run, folder=target))) == expected


@pytest.mark.parametrize("folder", ["lake/tables/backups", "log"])
def test_backup_refuses_a_folder_inside_the_lake_or_the_log(run: Command, folder: str) -> None:
    with pytest.raises(StopError, match="backups cannot be stored inside"):
        back_up(run, folder=DATA / folder)


@pytest.mark.parametrize("name", ["link", ".", "../disk"])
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
            with pytest.raises(StopError, match="has not finished"):
                DirectoryLock(target)
            with pytest.raises(StopError, match="has not finished"):
                back_up(run, "--dir", target)
            run("restore", backup, "--dir", target)
        assert total(target) == SUM
        assert (target / "ca/key.pem").read_text() == "secret"
    assert unfinished >= 4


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
