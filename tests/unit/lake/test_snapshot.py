"""The public `Snapshot` shows its documented members, and forwards the others."""

from __future__ import annotations

import copy

import pyarrow as pa
import pytest

import edgewater

DOCUMENTED = "describe files query rows scan stream table tables timezone transaction versions"
UNDOCUMENTED = """
    as_stored catalog columns devices distinct_values file_list find_merged_tables get_source has_uncommitted_rows
    journal minutes_are_view positions progress query_with relation relation_of_newest_files relation_with_files
    saved_queries stored_columns stored_relation summaries uncommitted_file_names uncommitted_offsets uncommitted_rows
    wide_columns with_timezone
"""
"""The other members that the class had in the last release."""


@pytest.fixture
def empty_lake(tmp_path):
    with edgewater.open(tmp_path / "lake", create=True, timezone="Europe/Berlin") as lake:
        yield lake


def test_snapshot_shows_only_its_documented_members(empty_lake) -> None:
    assert [name for name in dir(empty_lake.snapshot()) if not name.startswith("_")] == DOCUMENTED.split()


def test_snapshot_forwards_the_members_of_the_last_release(empty_lake) -> None:
    snapshot = empty_lake.snapshot()
    assert [name for name in UNDOCUMENTED.split() if not hasattr(snapshot, name)] == []
    assert [column.name for column in snapshot.columns("readings")] == snapshot.table("readings").schema.names


def test_unknown_member_raises_an_error_that_names_the_public_class(empty_lake) -> None:
    with pytest.raises(AttributeError, match="'Snapshot' object has no attribute 'querry'"):
        _ = empty_lake.snapshot().querry


def test_derived_snapshots_have_the_public_class(empty_lake) -> None:
    snapshot = empty_lake.snapshot()
    in_tokyo = snapshot.with_timezone("Asia/Tokyo")
    assert {type(derived) for derived in (in_tokyo, snapshot.as_stored(), copy.copy(snapshot))} == {edgewater.Snapshot}
    assert (snapshot.timezone, in_tokyo.timezone) == ("Europe/Berlin", "Asia/Tokyo")


def test_assigned_timezone_applies_to_that_snapshot_only(empty_lake) -> None:
    snapshot = empty_lake.snapshot()
    duplicate = copy.copy(snapshot)
    duplicate.timezone = "Asia/Tokyo"
    assert duplicate.describe("SELECT now() AS ts").field("ts").type.tz == "Asia/Tokyo"
    assert snapshot.timezone == "Europe/Berlin"


def test_users_receive_the_exported_types(empty_lake) -> None:
    with empty_lake.transaction() as transaction:
        transaction.append("pumps", pa.table({"bar": [2.5]}))
    snapshot = empty_lake.snapshot(transaction.number)
    assert type(empty_lake) is edgewater.Lake
    assert type(transaction) is edgewater.Transaction
    assert type(snapshot) is edgewater.Snapshot
    assert type(snapshot.table("pumps")) is edgewater.Table
    assert type(snapshot.query("FROM pumps")) is edgewater.Result
    assert (snapshot.transaction, snapshot.tables, snapshot.rows("pumps")) == (transaction.number, ("pumps",), 1)
