"""Test `edgewater backup` and `edgewater restore` with a running stack, a full disk and S3 buckets."""

import random
import subprocess
from pathlib import Path

import pytest

import lake
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.console.users import read_users, set_password
from edgewater_server.operations.backup.folder import backups_in
from edgewater_server.operations.demo.verify import LedgerComparison, compare_with_ledgers
from lake.commits import open_commits
from tests.support.data.data_files import list_data_files
from tests.support.data.lake_rows import landed_rows, readings
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.required import requires
from tests.support.services.moto_server import Moto
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

FUNCTION = """
from edgewater import every

number = 0

@every(0.1)
def busy():
    global number
    number += 1
    return {"number": number, "half": number / 2}
"""


def compared(directory: Path) -> LedgerComparison:
    """Compare the rows in the spools' ledgers with the rows in the lake."""
    return compare_with_ledgers(sorted((directory / "agent").glob("*/spool.sqlite")), directory / "lake")


def test_backup_of_a_running_stack_restores_each_row_exactly_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("EDGEWATER_AGENT__LEDGER", "true")
    # The copied ledger is the oracle, and would otherwise also have the batches that were only in the agent's memory.
    monkeypatch.setenv("EDGEWATER_AGENT__SPOOL_COMMIT_INTERVAL_S", "0")
    (tmp_path / "busy.py").write_text(FUNCTION)
    directory, copies = tmp_path / "data", tmp_path / "copies"
    running = RunningStack(directory, str(tmp_path / "busy.py"))
    try:
        running.start()
        set_password(directory, "anna", "plum kettle north")
        set_password(directory, "oak", "plum kettle north", devices="site=oak")
        for count in (1, 2):
            rows = running.rows()
            until(lambda rows=rows: running.rows() > rows + 20, what="more rows")
            made = run(edgewater("backup", copies, "--dir", directory), check=True)
            assert len(backups_in(copies)) == count, made.stdout
    finally:
        running.product.kill()
    first, second = backups_in(copies)
    old = {path.name for path in list_data_files(first)}
    kept = [path for path in list_data_files(second) if path.name in old]
    assert kept
    assert all(path.stat().st_nlink == 2 for path in kept)

    run(edgewater("backup", "--verify", first), check=True)

    again = tmp_path / "again"
    run(edgewater("restore", second, "--dir", again), check=True)
    with open_commits(again / "lake") as commits:
        assert not commits.examine(deep=True, patience_s=0).findings
        gaps = commits.snapshot().query("SELECT device, rows, reason FROM skipped").dicts()
    assert gaps == [{"device": None, "rows": None, "reason": "restored"}]
    assert "more rows may be missing" in run(edgewater("lake", "status", "--dir", again), check=True).stdout
    assert list(read_users(again)) == ["anna", "oak"]
    assert str(read_users(again)["oak"].limit) == "site=oak"
    assert len(list((again / "agent").glob("*/spool.sqlite"))) == 1
    restored = RunningStack(again, str(tmp_path / "busy.py"), "--mqtt-port", "0", "--http-port", "0")
    try:
        restored.start()
        before = landed_rows(again / "lake")
        until(lambda: restored.rows() > before, what="new rows")
        # The live spool is no use here, because it nearly always has newer rows than the lake.
        copied_spools = sorted((second / "agent").glob("*/spool.sqlite"))
        assert compare_with_ledgers(copied_spools, again / "lake").accepted
        until(lambda: not compare_with_ledgers(copied_spools, again / "lake").missing, what="the copied spool's rows")
        assert "ALERT" not in restored.output
    finally:
        restored.interrupt()
    # A stack that stops sends its last rows only if that is quick. The next start does, here without adding any.
    (tmp_path / "busy.py").write_text(FUNCTION.replace("return {", "_ = {"))
    restored = RunningStack(again, str(tmp_path / "busy.py"), "--mqtt-port", "0", "--http-port", "0")
    try:
        restored.start()
        until(lambda: not compared(again).missing, what="the last rows")
    finally:
        restored.interrupt()
    found = compared(again)
    assert (found.missing, found.doubled) == (0, 0), found


def test_backup_and_restore_leave_no_partial_copy_on_a_full_disk(tmp_path: Path) -> None:
    requires("small-disk")
    with lake.open(tmp_path / "data" / "lake", create=True) as here, here.transaction() as transaction:
        transaction.append("readings", readings(100_000, values=[random.random() for _ in range(100_000)]))
    (tmp_path / "data" / "run").mkdir()
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256k", "tmpfs", disk], check=True)
    try:
        refused = run(edgewater("backup", disk, "--dir", tmp_path / "data"))
        assert refused.returncode == 1
        assert "No space left on device" in refused.stderr
        assert list(disk.iterdir()) == []

        run(edgewater("backup", tmp_path / "copies", "--dir", tmp_path / "data"), check=True)
        refused = run(edgewater("restore", *backups_in(tmp_path / "copies"), "--dir", disk))
        assert refused.returncode == 1
        assert "No space left on device" in refused.stderr
        assert list(disk.iterdir()) == []

        subprocess.run(["mount", "-o", "remount,size=16m", disk], check=True)
        run(edgewater("restore", *backups_in(tmp_path / "copies"), "--dir", disk), check=True)
        assert landed_rows(disk / "lake") == 100_000
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)


def test_backup_copies_a_lake_from_one_bucket_and_restores_it_to_another(
    tmp_path: Path, moto: Moto, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in moto.environment().items():
        monkeypatch.setenv(name, value)
    for name in ("here", "there"):
        moto.make_bucket(name)
    with lake.open("s3://here/lake", create=True) as here, here.transaction() as transaction:
        transaction.append("readings", readings(10))
    directory = tmp_path / "data"
    StatusFile(directory / "run", "up").write(UpStatus(lake="s3://here/lake"))
    run(edgewater("backup", tmp_path / "copies", "--dir", directory), check=True)
    (copy,) = backups_in(tmp_path / "copies")
    assert landed_rows(copy / "lake") == 10
    run(edgewater("restore", copy, "--dir", tmp_path / "new", "--lake", "s3://there/lake"), check=True)
    assert not (tmp_path / "new" / "lake").exists()
    assert landed_rows("s3://there/lake") == 10
    refused = run(edgewater("restore", copy, "--dir", tmp_path / "other", "--lake", "s3://there/lake"))
    assert refused.returncode == 1
    assert "there is already a lake at s3://there/lake" in refused.stderr
    assert not (tmp_path / "other").exists()
    second = run(edgewater("backup", tmp_path / "copies", "--dir", directory, "--keep", "1"), check=True)
    assert f"deleted {copy}" in second.stdout
    assert second.stderr == ""
