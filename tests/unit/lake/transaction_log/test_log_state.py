"""Tests of the transaction log's state machine, with each reason for rejecting a record."""

import pytest

from lake.transaction_log.checkpoint import RECORDS_BETWEEN_MIN, decode_checkpoint, encode_checkpoint, is_checkpoint_due
from lake.transaction_log.log_state import LakeParameters, LogState, merge_schemas
from lake.transaction_log.records import Column, Decision, Publication, TableChange
from tests.support.data.lake_log import COLUMNS, HandmadeLog, decision, lease, make_staging_id


def test_commit_advances_the_position_and_adds_files() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(decision("a", origin=0, adds=("x",))) is None
    log_state = handmade.state
    assert log_state.chains["j", 0].transaction == 1
    assert log_state.tables["t"].files == {"x": 1}
    assert list(log_state.pending) == [1]


def test_position_update_from_an_outdated_transaction_is_rejected() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(decision("a", origin=0, adds=("x",))) is None
    assert handmade.apply_record(decision("b", origin=1, adds=("y",))) is None
    assert handmade.apply_record(decision("c", origin=1, adds=("z",))) == "chain"
    assert handmade.apply_record(decision("d", origin=0, adds=("z",))) == "chain"
    assert handmade.state.chains["j", 0].transaction == 2
    assert "z" not in handmade.state.tables["t"].files


def test_first_position_update_must_start_from_zero() -> None:
    assert HandmadeLog().apply_record(decision("a", origin=5)) == "chain"


def test_two_updates_of_one_position_in_a_commit_are_rejected() -> None:
    link = decision("a", origin=0).links[0]
    assert HandmadeLog().apply_record(Decision(make_staging_id("a"), {}, (link, link))) == "chain"


def test_positions_of_different_partitions_are_independent() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(decision("a", origin=0, adds=("x",))) is None
    assert handmade.apply_record(decision("b", origin=0, partition=1, adds=("y",))) is None


def test_second_commit_of_a_staging_id_is_rejected() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(decision("a", adds=("x",))) is None
    assert handmade.apply_record(decision("a", adds=("x",))) == "decided"
    assert len(handmade.state.pending) == 1


def test_commit_of_an_aborted_id_is_rejected() -> None:
    handmade = HandmadeLog()
    assert handmade.abort("a") is None
    assert handmade.apply_record(decision("a", adds=("x",))) == "aborted"
    assert handmade.state.tables == {}


def test_abort_of_a_committed_id_is_rejected() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(decision("a", origin=0, adds=("x",))) is None
    assert handmade.apply_record(decision("b", origin=1, adds=("y",))) is None
    assert handmade.abort("a") == "decided"
    assert handmade.abort("b") == "decided"
    assert handmade.state.aborted == {}


def test_second_abort_is_rejected() -> None:
    handmade = HandmadeLog()
    assert handmade.abort("a") is None
    assert handmade.abort("a") == "aborted"


def test_expired_staging_id_is_rejected_and_forgotten() -> None:
    handmade = HandmadeLog(LakeParameters(staging_expires_after=3))
    assert handmade.apply_record(decision("a", adds=("x",))) is None
    assert handmade.abort("b") is None
    assert handmade.apply_record(decision("c", adds=("y",))) is None
    assert handmade.apply_record(decision("late", base=0, adds=("z",))) == "expired"
    assert handmade.apply_record(decision("new", base=4, adds=("z",))) is None
    assert handmade.abort("late") == "expired"
    assert set(handmade.state.decided) == {make_staging_id("new", 4)}
    assert handmade.state.aborted == {}


@pytest.mark.parametrize(
    "identifier", ["", "x", make_staging_id("a", 1), make_staging_id("a", 99), make_staging_id("a") + "0"]
)
def test_malformed_or_future_staging_id_is_rejected(identifier: str) -> None:
    assert HandmadeLog().apply_record(Decision(identifier, {})) == "expired"


def test_publication_under_a_replaced_lease_is_rejected() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(lease(0, "one")) is None
    assert handmade.apply_record(decision("a", adds=("x",))) is None
    assert handmade.apply_record(lease(1, "two")) is None
    assert handmade.publish(2, lease_number=1) == "lease"
    assert handmade.state.published is None
    assert handmade.publish(2) is None
    assert handmade.state.published_through == 2
    assert handmade.state.pending == {}


def test_publication_without_an_active_lease_is_rejected() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(decision("a", adds=("x",))) is None
    assert handmade.publish(1) == "lease"
    assert handmade.apply_record(lease(0)) is None
    assert handmade.apply_record(lease(3, duration_ms=0)) is None
    assert handmade.publish(1) == "lease"


def test_publication_must_cover_a_pending_commit() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(lease(0)) is None
    assert handmade.apply_record(decision("a", adds=("x",))) is None
    assert handmade.publish(3) == "order"
    assert handmade.publish(2) is None
    assert handmade.publish(2) == "order"


def test_lease_must_replace_the_current_lease() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(lease(0, "one")) is None
    assert handmade.apply_record(lease(0, "two")) == "lease"
    assert handmade.apply_record(lease(1, "three")) is None
    assert handmade.state.lease is not None
    assert (handmade.state.lease.number, handmade.state.lease.lease.holder) == (3, "three")


def test_second_removal_of_a_file_is_rejected() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(decision("a", adds=("x", "y"))) is None
    assert handmade.apply_record(decision("b", adds=("xy",), removes=("x", "y"))) is None
    assert handmade.apply_record(decision("c", adds=("xy2",), removes=("x", "y"))) == "files"
    assert handmade.state.tables["t"].files == {"xy": 2}
    assert set(handmade.state.removed["t"]) == {"x", "y"}


def test_file_cannot_be_added_twice() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(decision("a", adds=("x",))) is None
    assert handmade.apply_record(decision("b", adds=("x",))) == "files"
    assert handmade.apply_record(decision("c", removes=("x",))) is None
    assert handmade.apply_record(decision("d", adds=("x",))) == "files"
    assert handmade.apply_record(decision("e", adds=("y", "y"))) == "files"


def test_missing_or_incompatible_schema_is_rejected() -> None:
    handmade = HandmadeLog()
    assert handmade.apply_record(decision("n", adds=("x",), schema=None)) == "schema"
    assert handmade.apply_record(decision("a", adds=("x",))) is None
    assert handmade.apply_record(
        decision("b", adds=("y",), schema=(Column("ts", "timestamp"), Column("value", "string")))
    ) == ("schema")
    assert handmade.apply_record(decision("c", adds=("y",))) is None
    assert handmade.state.tables["t"].created == 2


def test_merge_schemas_only_adds_and_widens_columns() -> None:
    small, large = (Column("a", "integer"),), (Column("b", "double"), Column("a", "long"))
    assert merge_schemas(small, large) == (Column("a", "long"), Column("b", "double"))
    assert merge_schemas(large, small) == large
    assert merge_schemas(small, (Column("a", "string"),)) is None
    assert merge_schemas(large, (Column("a", "double"),)) == (Column("b", "double"), Column("a", "double"))
    assert merge_schemas((Column("a", "float"),), (Column("a", "long"),)) is None
    assert merge_schemas(small, (Column("a", "integer", "sum"),)) is None
    handmade = HandmadeLog()
    assert handmade.apply_record(decision("a", adds=("x",))) is None
    assert handmade.apply_record(decision("b", adds=("y",), schema=(*COLUMNS, Column("n", "long")))) is None
    assert handmade.state.tables["t"].schema == (*COLUMNS, Column("n", "long"))
    assert (handmade.state.tables["t"].created, handmade.state.tables["t"].schema_number) == (1, 2)


def test_rejected_commit_changes_no_table() -> None:
    handmade = HandmadeLog()
    good, bad = TableChange(schema=COLUMNS), TableChange(schema=None)
    assert handmade.apply_record(Decision(make_staging_id("a"), {"good": good, "missing": bad})) == "schema"
    assert handmade.state.tables == {}
    assert handmade.state.decided == {}


def test_old_snapshots_and_removed_files_expire_but_the_latest_snapshot_stays() -> None:
    handmade = HandmadeLog(LakeParameters(snapshots_kept_s=10))
    handmade.apply_record(lease(0))
    for step in range(5):
        handmade.at_us += 4_000_000
        assert (
            handmade.apply_record(decision(f"{step}", adds=(f"f{step}",), removes=(f"f{step - 1}",) if step else ()))
            is None
        )
        assert handmade.publish(handmade.state.number) is None
    log_state = handmade.state
    assert [published.through for published in log_state.publications] == [4, 6, 8, 10]
    assert log_state.forgotten_through == 2
    assert set(log_state.removed["t"]) == {"f1", "f2", "f3"}
    handmade.at_us += 100_000_000
    handmade.apply_record(decision("last", adds=("z",)))
    assert handmade.publish(handmade.state.number) is None
    assert [published.through for published in log_state.publications] == [10, 12]
    assert log_state.removed == {}


def test_expiring_many_removed_files_is_not_quadratic() -> None:
    """With a million files, quadratic time would exceed the test's time limit."""
    handmade = HandmadeLog(LakeParameters(snapshots_kept_s=10))
    handmade.apply_record(lease(0))
    handmade.state.removed["t"] = dict.fromkeys(map(str, range(1_000_000)), handmade.at_us)
    handmade.at_us += 100_000_000
    handmade.apply_record(decision("last", adds=("z",)))
    assert handmade.publish(handmade.state.number) is None
    assert handmade.state.removed == {}


def test_pending_commits_do_not_affect_the_published_files() -> None:
    handmade = HandmadeLog()
    handmade.apply_record(lease(0))
    handmade.apply_record(decision("a", adds=("x", "y")))
    handmade.publish(2)
    assert handmade.state.published_files() == {"t": ["y", "x"]}
    assert handmade.apply_record(decision("b", adds=("z",), removes=("x",))) is None
    assert handmade.apply_record(decision("c", adds=("w",), removes=("z",))) is None
    assert sorted(handmade.state.published_files()["t"]) == ["x", "y"]
    handmade.publish(5)
    assert sorted(handmade.state.published_files()["t"]) == ["w", "y"]


def _eventful() -> LogState:
    handmade = HandmadeLog()
    handmade.apply_record(lease(0))
    handmade.apply_record(decision("a", origin=0, adds=("x", "y")))
    handmade.abort("b")
    handmade.publish(2)
    handmade.apply_record(decision("c", origin=2, adds=("z",), removes=("x",)))
    handmade.apply_record(decision("void", origin=2))
    return handmade.state


def test_checkpoint_restores_an_equivalent_state() -> None:
    log_state = _eventful()
    again = decode_checkpoint(encode_checkpoint(log_state), log_state.number, LakeParameters())
    assert vars(again) == vars(log_state)
    for state in (log_state, again):
        handmade = HandmadeLog()
        handmade.state = state
        assert handmade.apply_record(decision("d", origin=2)) == "chain"
        assert handmade.apply_record(decision("b", origin=5)) == "aborted"
        assert handmade.abort("a") == "decided"
        assert handmade.apply_record(decision("d", origin=5, removes=("z",))) is None
        assert handmade.apply_record(Publication(1, 10, {"t": 3})) is None
    assert vars(again) == vars(log_state)


def test_checkpoint_is_due_after_the_minimum_number_of_records() -> None:
    log_state = LogState(LakeParameters())
    log_state.number = 7 + RECORDS_BETWEEN_MIN
    assert (is_checkpoint_due(log_state, 7), is_checkpoint_due(log_state, 8)) == (True, False)
