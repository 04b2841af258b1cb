"""The public `Snapshot` has only its documented members."""

import copy

import pyarrow as pa
import pytest

import edgewater

DOCUMENTED = "describe files query rows scan stream table tables timezone transaction versions"


@pytest.fixture
def empty_lake(tmp_path):
    with edgewater.open(tmp_path / "lake", create=True, timezone="Europe/Berlin") as lake:
        yield lake


def test_snapshot_shows_only_its_documented_members(empty_lake) -> None:
    assert [name for name in dir(empty_lake.snapshot()) if not name.startswith("_")] == DOCUMENTED.split()


def test_member_of_the_internal_snapshot_raises_an_error_that_names_the_public_class(empty_lake) -> None:
    with pytest.raises(AttributeError, match="'Snapshot' object has no attribute 'columns'"):
        _ = empty_lake.snapshot().columns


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
