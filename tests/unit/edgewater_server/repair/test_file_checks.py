"""Ordinary changes to a data folder must not look like damage, and later writes must not hide damage."""

from __future__ import annotations

import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater_server.repair.file_checks import check_before_start, record_after_stop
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


def test_damaged_record_of_checksums_accuses_no_file(tmp_path: Path) -> None:
    add_table(tmp_path / "ca" / "authority.sqlite", 1)
    start(tmp_path)
    flip(tmp_path / "run" / "checksums", -10)

    assert start(tmp_path) == []
