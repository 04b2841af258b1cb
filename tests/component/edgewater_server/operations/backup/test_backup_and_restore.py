"""Backups are verified: damage in a backup, its manifest or the stack, and backups without checksums."""

import errno
import functools
import json
import os
import re
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import pytest

import lake
from edge_agent.spool.disk_reserve import RESERVE_NAME
from edge_agent.spool.spool import SpoolSettings
from edgewater.errors import StopError
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.controls.tables import CONTROLS, TargetRecord, build_control_rows
from edgewater_server.alarms.saved_state import read_restore_mark
from edgewater_server.console.users import FIRST_PASSWORD_FILE
from edgewater_server.operations.backup.folder import backups_in
from edgewater_server.operations.backup.restore import _record_gap
from edgewater_server.stack_files.manifest import read_manifest, write_manifest
from lake.backup import PinnedLake
from lake.commits import open_commits
from stream_jobs.ingest.mappings.decoding.device_owners import PresetSender
from stream_jobs.ingest.mappings.owner_file import OwnerFile, read_owners
from tests.support.cases import as_extended
from tests.support.data.backups import (
    COPIES,
    DATA,
    SUM,
    Command,
    back_up,
    contents,
    find,
    flip_bit,
    make_stack,
    old_backup,
    replace_by_link,
    run_command,
    total,
    truncate,
    zero_out,
)
from tests.support.data.data_files import DATA_FILES, list_data_files
from tests.support.data.spooled import open_spool


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_stack(tmp_path_factory.mktemp("template"))


@pytest.fixture
def run(template: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Command:
    """Run commands in a folder that has a stack at the default place."""
    monkeypatch.chdir(tmp_path)
    shutil.copytree(template, DATA)
    return functools.partial(run_command, capsys)


# Verification


def test_restore_reproduces_rows_databases_and_modes_even_if_the_backup_lost_its_modes(run: Command) -> None:
    DATA.chmod(0o755)  # The new folder is private all the same.
    backup = back_up(run)
    assert backup.stat().st_mode & 0o777 == 0o700
    assert (backup / "ca/key.pem").stat().st_mode & 0o777 == (backup / "ca/ca.sqlite").stat().st_mode & 0o777 == 0o600
    for path in backup.rglob("*"):
        path.chmod(0o777)
    before = contents(backup)
    assert "no damage found" in run("backup", "--verify", backup).out
    assert run("restore", backup, "--dir", "new").err == ""
    assert contents(backup) == before
    assert sorted(os.listdir("new")) == [".gitignore", "ca", "lake", "run"]
    assert total("new") == SUM
    with closing(sqlite3.connect("new/ca/ca.sqlite")) as database:
        assert database.execute("SELECT sum(x) FROM t").fetchone() == (SUM,)
    modes = [Path("new", path).stat().st_mode & 0o777 for path in (".", "ca", "ca/key.pem", "ca/ca.sqlite")]
    assert modes == [0o750, 0o700, 0o600, 0o600]


@pytest.mark.parametrize("damage", [flip_bit, replace_by_link, *as_extended(truncate, Path.unlink)])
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


def test_restore_says_that_later_alarms_get_no_end(run: Command) -> None:
    output = run("restore", back_up(run), "--dir", "new").out
    assert re.search(r"alarms that were raised after \d{4}-.* are forgotten, so their receivers get no end", output)


def test_restore_explains_a_newer_format_and_a_folder_of_backups(run: Command) -> None:
    backup = back_up(run)
    with pytest.raises(StopError, match=f"the newest in it is {backup}"):
        run("restore", COPIES, "--dir", "new")
    (backup / "backup.json").write_text('{"format": "edgewater-backup", "version": 3, "edgewater": "9.0"}')
    with pytest.raises(StopError, match=r"made by Edgewater 9\.0; upgrade"):
        run("restore", backup, "--dir", "new")


def test_backup_finds_no_damage_in_any_state_of_a_healthy_lake(run: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    def check(sql: str = "SELECT sum(x) FROM t") -> None:
        shutil.rmtree("new", ignore_errors=True)
        assert run("backup", COPIES, "--keep", "1").err == ""
        run("restore", *backups_in(COPIES), "--dir", "new")
        for directory in (DATA, Path("new")):
            with open_commits(directory / "lake") as commits:
                commits.publish()
        assert total("new", sql) == total(DATA, sql)

    shutil.rmtree(DATA / "lake")
    with lake.open(DATA / "lake", create=True) as here:
        check("SELECT 1")
        for x in range(12):
            here.commit({"t": pa.table({"x": [x]}), "empty": pa.table({"x": pa.array([], pa.int64())})})
        check()
        here.commit({"t": pa.table({"x": [0.5], "added": ["text"]})})
        here.maintain()
        check()
        # Another process commits between the backup's own publication and the moment that it copies.
        monkeypatch.setattr("edgewater_server.operations.backup.create.commit_pending_rows", lambda _: None)
    with open_commits(DATA / "lake") as commits:
        commits.commit(commits.prepare({"t": pa.table({"x": [100.0]}), "unpublished": pa.table({"x": [1]})}))
    check()
    assert total("new") == 166.5


# Damage that a new backup meets


def test_backup_links_an_intact_file_of_the_previous_backup(run: Command) -> None:
    assert find(back_up(run)).samefile(find(back_up(run)))


@pytest.mark.parametrize("damage", [flip_bit, *as_extended(truncate, Path.unlink)])
def test_backup_does_not_inherit_damage(run: Command, damage: Callable[[Path], None]) -> None:
    damage(find(back_up(run)))
    assert "copying it from the lake again" in run("backup", COPIES, "--keep", "1").err
    (backup,) = backups_in(COPIES)
    run("restore", backup, "--dir", "new")
    assert total("new") == SUM


@pytest.mark.parametrize("damage", [flip_bit, Path.unlink, *as_extended(truncate)])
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


def test_backup_does_not_report_a_file_that_maintenance_deletes_meanwhile(
    run: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, copy_states = find(DATA), PinnedLake.copy_states

    def delete_then_copy(pinned: PinnedLake, target: Path) -> None:
        with lake.open(DATA / "lake") as here, here.transaction() as transaction:
            transaction.delete("t", "x > 0")
        path.unlink()
        copy_states(pinned, target)

    back_up(run)
    monkeypatch.setattr(PinnedLake, "copy_states", delete_then_copy)
    assert run("backup", COPIES, "--keep", "1").err == ""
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
        (f"lake/tables/t/{DATA_FILES}", zero_out),
        (f"lake/tables/t/{DATA_FILES}", Path.unlink),
        ("lake/tables/t/_delta_log/*.json", truncate),
        ("lake/states/*", flip_bit),
        ("ca/ca.sqlite", zero_out),
        *as_extended(
            (f"lake/tables/t/{DATA_FILES}", truncate),
            ("lake/tables/t/_delta_log/*.json", Path.unlink),
            ("ca/ca.sqlite", truncate),
        ),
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


def test_restored_site_knows_which_sender_has_a_device_name(run: Command) -> None:
    file = OwnerFile(str(DATA / "run"), "mapping", print, ManualClock())
    file.owners.claim_device(PresetSender("owntracks", "anna/phone", "phone"))
    file.save()
    run("restore", back_up(run), "--dir", "new")
    assert read_owners(Path("new/run")).find_device(PresetSender("owntracks", "ben/phone", "phone")) == "ben-phone"


def test_backup_leaves_out_the_first_password_of_a_container(run: Command) -> None:
    (DATA / FIRST_PASSWORD_FILE).write_text("three unrelated words\n")
    assert list(back_up(run).rglob(FIRST_PASSWORD_FILE)) == []


def test_backup_leaves_out_the_reserve_of_a_spool(run: Command) -> None:
    open_spool(DATA / "agent/well", device="well", settings=SpoolSettings(reserve=True)).close()
    assert (DATA / "agent/well" / RESERVE_NAME).exists()
    assert [path.name for path in back_up(run).rglob("well/spool.sqlite*")] == ["spool.sqlite"]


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
        (f"lake/tables/readings/{DATA_FILES}", zero_out),
        ("lake/tables/readings/_delta_log/*.json", truncate),
        ("lake/transactions/checkpoints/*", Path.unlink),
        ("log/catalog.sqlite", Path.unlink),
        ("agent/press/spool.sqlite", truncate),
        *as_extended((f"lake/tables/readings/{DATA_FILES}", Path.unlink), ("lake/lake.json", Path.unlink)),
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
    damaged, intact = list_data_files(old / "lake/tables/readings")
    flip_bit(damaged)
    back_up(run, "--keep", "1")
    new = back_up(run, "--dir", "new")
    assert (new / intact.relative_to(old)).samefile(intact)
    assert (new / damaged.relative_to(old)).read_bytes() == Path("new", damaged.relative_to(old)).read_bytes()
    assert f"deleted {old}\n" in run("backup", COPIES, "--dir", "new", "--keep", "2").out


def test_restore_marks_the_lake_and_says_that_controls_are_paused(run: Command) -> None:
    with open_commits(DATA / "lake") as commits:
        commits.write({CONTROLS: build_control_rows([TargetRecord(control="pump", device="well")], datetime.now(UTC))})

    assert "controls are paused" in run("restore", back_up(run), "--dir", "new").out

    with open_commits(DATA / "lake") as original, open_commits("new/lake") as restored:
        assert read_restore_mark(restored) > read_restore_mark(original) == 0


def test_restore_shows_its_gap_although_the_lease_in_the_backup_has_a_living_holder(run: Command) -> None:
    with open_commits(DATA / "lake") as worker:
        worker.write({"notes": pa.table({"number": [1]})})
        shutil.copytree(DATA / "lake", "copy")
    manifest = msgspec.structs.replace(read_manifest(back_up(run)), folders={"log": 0o700})

    _record_gap("copy", manifest)

    with open_commits("copy") as commits:
        assert not commits.coordinator.read_state(lambda log_state: log_state.pending)
        assert commits.snapshot().query("SELECT reason FROM skipped").dicts() == [{"reason": "restored"}]
