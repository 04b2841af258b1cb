"""Ordinary changes to a data folder must not look like damage, and later writes must not hide damage."""

import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater_server.stack_files.damage.file_checks import FileChecks, check_before_start, record_after_stop
from tests.support.faults.bad_disk import flip


def add_table(path: Path, number: int) -> Path:
    path.parent.mkdir(exist_ok=True)
    with closing(sqlite3.connect(path)) as database:
        database.execute(f"CREATE TABLE t{number} AS SELECT 'some text' AS value")
    os.utime(path, (number, number))
    return path


def start(directory: Path) -> list[str]:
    return check_before_start(directory, pytest.fail)


def test_changed_file_and_removed_folder_are_not_damage(tmp_path: Path) -> None:
    for number in (1, 2):
        add_table(tmp_path / "ca" / "authority.sqlite", number)
        assert start(tmp_path) == []

    shutil.rmtree(tmp_path / "ca")
    assert start(tmp_path) == []


@pytest.mark.parametrize(
    ("journal_mode", "script"),
    [
        ("DELETE", "UPDATE t1 SET value = 'new'"),
        ("PERSIST", "UPDATE t1 SET value = 'new'"),
        ("PERSIST", "PRAGMA cache_size = 1; BEGIN; UPDATE t1 SET value = zeroblob(100000)"),
        ("WAL", "UPDATE t1 SET value = 'new'; PRAGMA wal_checkpoint"),
    ],
    ids=["commit", "commit with a kept journal", "half a transaction", "checkpoint"],
)
def test_write_whose_time_was_lost_in_a_power_cut_is_not_damage(tmp_path: Path, journal_mode: str, script: str) -> None:
    before, after = tmp_path / "before", tmp_path / "after"
    before.mkdir()
    catalog = add_table(before / "log" / "catalog.sqlite", 1)
    with closing(sqlite3.connect(catalog)) as database:
        database.execute(f"PRAGMA journal_mode = {journal_mode}")
        os.utime(catalog, (1, 1))
        assert start(before) == []

        database.executescript(script)
        os.utime(catalog, (1, 1))
        shutil.copytree(before, after)

    assert start(after) == []


@pytest.mark.parametrize("offset", [27, 95, -1], ids=["change counter", "its copy", "row"])
def test_flipped_bit_beside_a_kept_journal_is_not_taken_for_a_write(tmp_path: Path, offset: int) -> None:
    catalog = add_table(tmp_path / "log" / "catalog.sqlite", 1)
    with closing(sqlite3.connect(catalog)) as database:
        database.executescript("PRAGMA journal_mode = PERSIST; UPDATE t1 SET value = 'same size'")
    os.utime(catalog, (1, 1))
    assert start(tmp_path) == []

    flip(catalog, offset)
    with pytest.raises(StopError, match="although nothing wrote to it"):
        start(tmp_path)


def test_empty_database_is_damage_only_if_it_had_content(tmp_path: Path) -> None:
    catalog = add_table(tmp_path / "log" / "catalog.sqlite", 1)
    catalog.write_bytes(b"")
    record_after_stop(tmp_path, pytest.fail)
    assert start(tmp_path) == []

    add_table(catalog, 1)
    record_after_stop(tmp_path, pytest.fail)
    catalog.write_bytes(b"")
    with pytest.raises(StopError, match="is missing; run `edgewater repair"):
        start(tmp_path)


def test_damage_stays_reported_after_a_service_has_written_to_the_file(tmp_path: Path) -> None:
    database = add_table(tmp_path / "controller" / "controller.sqlite", 1)
    start(tmp_path)
    flip(database, -1)
    (problem,) = start(tmp_path)

    add_table(database, 2)
    assert start(tmp_path) == [problem]
    add_table(database, 3)
    record_after_stop(tmp_path, pytest.fail)
    assert start(tmp_path) == [problem]


@pytest.mark.parametrize("damage", [lambda path: flip(path, -1), Path.unlink], ids=["flipped", "deleted"])
def test_database_that_was_restored_by_hand_is_accepted(tmp_path: Path, damage) -> None:
    database = add_table(tmp_path / "controller" / "controller.sqlite", 1)
    copy = shutil.copy2(database, tmp_path / "copy")
    add_table(database, 2)
    start(tmp_path)
    damage(database)
    assert start(tmp_path)
    record_after_stop(tmp_path, pytest.fail)

    shutil.copy2(copy, database)
    assert FileChecks(tmp_path).find_damage(is_thorough=True) == []


@pytest.mark.parametrize(
    ("line", "modified_s"), [("ada admin AAAA=\n", 1), ("bob admin BBBB=\n", 2)], ids=["same", "other"]
)
def test_users_that_were_restored_while_the_stack_ran_are_accepted(tmp_path: Path, line: str, modified_s: int) -> None:
    users = tmp_path / "console-users"
    users.touch(0o600)
    users.write_text("ada admin AAAA=\n")
    os.utime(users, (1, 1))
    assert start(tmp_path) == []
    flip(users, 5)
    assert start(tmp_path)

    users.write_text(line)
    os.utime(users, (modified_s, modified_s))
    record_after_stop(tmp_path, pytest.fail)
    assert FileChecks(tmp_path).find_damage(is_thorough=True) == []


def test_damaged_record_of_checksums_accuses_no_file(tmp_path: Path) -> None:
    add_table(tmp_path / "ca" / "authority.sqlite", 1)
    start(tmp_path)
    flip(tmp_path / "run" / "checksums", -10)

    assert start(tmp_path) == []


def test_flipped_bit_in_the_limit_of_a_viewer_is_reported(tmp_path: Path) -> None:
    users = tmp_path / "console-limited-users"
    users.touch(0o600)
    users.write_text("oak site=oak AAAA=\n")
    os.utime(users, (1, 1))
    assert start(tmp_path) == []

    flip(users, 10)
    assert start(tmp_path)
