"""The fold over the transaction log: what counts, and each reason for which a record is void."""

from __future__ import annotations

import pytest

from lake.transaction_log.checkpoint import RECORDS_BETWEEN_MIN, decode_checkpoint, due, encode_checkpoint
from lake.transaction_log.log_state import LogState, Parameters, merged_schema
from lake.transaction_log.records import Change, Column, Decision, Publication
from tests.kit.lake_log import COLUMNS, HandmadeLog, decision, lease, staging


def test_a_decision_moves_its_chain_and_adds_its_files() -> None:
    """After a decision the chain's head is its number, its files live, and it waits to be published."""
    handmade = HandmadeLog()
    assert handmade.give(decision("a", origin=0, adds=("x",))) is None
    log_state = handmade.state
    assert log_state.chains["j", 0].transaction == 1
    assert log_state.tables["t"].files == {"x": 1}
    assert list(log_state.pending) == [1]


def test_a_link_from_an_older_transaction_does_not_count() -> None:
    """A worker that lost its partition names a transaction that is the chain's last no more."""
    handmade = HandmadeLog()
    assert handmade.give(decision("a", origin=0, adds=("x",))) is None
    assert handmade.give(decision("b", origin=1, adds=("y",))) is None
    assert handmade.give(decision("c", origin=1, adds=("z",))) == "chain"
    assert handmade.give(decision("d", origin=0, adds=("z",))) == "chain"
    assert handmade.state.chains["j", 0].transaction == 2
    assert "z" not in handmade.state.tables["t"].files


def test_a_link_to_a_transaction_that_never_was_does_not_count() -> None:
    """A chain without transactions begins at 0 only."""
    assert HandmadeLog().give(decision("a", origin=5)) == "chain"


def test_two_links_of_one_chain_do_not_count() -> None:
    """One decision moves a chain one step."""
    link = decision("a", origin=0).links[0]
    assert HandmadeLog().give(Decision(staging("a"), {}, (link, link))) == "chain"


def test_chains_of_other_partitions_do_not_disturb() -> None:
    """Each (job, partition) is a chain of its own."""
    handmade = HandmadeLog()
    assert handmade.give(decision("a", origin=0, adds=("x",))) is None
    assert handmade.give(decision("b", origin=0, partition=1, adds=("y",))) is None


def test_a_second_decision_of_a_staging_id_does_not_count() -> None:
    """A writer that lost an answer and decides again changes nothing."""
    handmade = HandmadeLog()
    assert handmade.give(decision("a", adds=("x",))) is None
    assert handmade.give(decision("a", adds=("x",))) == "decided"
    assert len(handmade.state.pending) == 1


def test_a_decision_of_an_aborted_id_does_not_count() -> None:
    """After a cleaner has given an id up, its files may be gone."""
    handmade = HandmadeLog()
    assert handmade.abort("a") is None
    assert handmade.give(decision("a", adds=("x",))) == "aborted"
    assert handmade.state.tables == {}


def test_an_abort_of_a_decided_id_does_not_count() -> None:
    """What is decided stays decided, though a cleaner is late."""
    handmade = HandmadeLog()
    assert handmade.give(decision("a", origin=0, adds=("x",))) is None
    assert handmade.give(decision("b", origin=1, adds=("y",))) is None
    assert handmade.abort("a") == "decided"
    assert handmade.abort("b") == "decided"
    assert handmade.state.aborted == {}


def test_a_second_abort_does_not_count() -> None:
    """Two cleaners may meet."""
    handmade = HandmadeLog()
    assert handmade.abort("a") is None
    assert handmade.abort("a") == "aborted"


def test_a_staging_id_expires() -> None:
    """An id whose base lies too far back is void for ever, so that nobody has to remember it."""
    handmade = HandmadeLog(Parameters(staging_expires_after=3))
    assert handmade.give(decision("a", adds=("x",))) is None
    assert handmade.abort("b") is None
    assert handmade.give(decision("c", adds=("y",))) is None
    assert handmade.give(decision("late", base=0, adds=("z",))) == "expired"
    assert handmade.give(decision("new", base=4, adds=("z",))) is None
    assert handmade.abort("late") == "expired"
    assert set(handmade.state.decided) == {staging("new", 4)}
    assert handmade.state.aborted == {}


@pytest.mark.parametrize("identifier", ["", "x", staging("a", 1), staging("a", 99), staging("a") + "0"])
def test_a_staging_id_that_cannot_be_does_not_count(identifier: str) -> None:
    """An id of another shape, or of a base that is not before the record."""
    assert HandmadeLog().give(Decision(identifier, {})) == "expired"


def test_a_publication_under_an_older_lease_does_not_count() -> None:
    """An applier that was replaced while it worked does not publish."""
    handmade = HandmadeLog()
    assert handmade.give(lease(0, "one")) is None
    assert handmade.give(decision("a", adds=("x",))) is None
    assert handmade.give(lease(1, "two")) is None
    assert handmade.publish(2, lease_number=1) == "lease"
    assert handmade.state.published is None
    assert handmade.publish(2) is None
    assert handmade.state.published_through == 2
    assert handmade.state.pending == {}


def test_a_publication_without_a_lease_or_under_one_given_back_does_not_count() -> None:
    """Only a holder publishes."""
    handmade = HandmadeLog()
    assert handmade.give(decision("a", adds=("x",))) is None
    assert handmade.publish(1) == "lease"
    assert handmade.give(lease(0)) is None
    assert handmade.give(lease(3, duration_ms=0)) is None
    assert handmade.publish(1) == "lease"


def test_a_publication_covers_something_new_that_is_decided() -> None:
    """Neither the past again nor the future."""
    handmade = HandmadeLog()
    assert handmade.give(lease(0)) is None
    assert handmade.give(decision("a", adds=("x",))) is None
    assert handmade.publish(3) == "order"
    assert handmade.publish(2) is None
    assert handmade.publish(2) == "order"


def test_a_lease_replaces_the_present_one_only() -> None:
    """Of two processes that take a free lease at once, the second finds it taken."""
    handmade = HandmadeLog()
    assert handmade.give(lease(0, "one")) is None
    assert handmade.give(lease(0, "two")) == "lease"
    assert handmade.give(lease(1, "three")) is None
    assert handmade.state.lease is not None
    assert (handmade.state.lease.number, handmade.state.lease.lease.holder) == (3, "three")


def test_a_removal_of_a_file_that_is_gone_does_not_count() -> None:
    """Two compactions of the same files: the second does not count, and adds nothing."""
    handmade = HandmadeLog()
    assert handmade.give(decision("a", adds=("x", "y"))) is None
    assert handmade.give(decision("b", adds=("xy",), removes=("x", "y"))) is None
    assert handmade.give(decision("c", adds=("xy2",), removes=("x", "y"))) == "files"
    assert handmade.state.tables["t"].files == {"xy": 2}
    assert set(handmade.state.removed["t"]) == {"x", "y"}


def test_a_file_is_added_once() -> None:
    """A path that lives, that was removed, or that is there twice cannot be added."""
    handmade = HandmadeLog()
    assert handmade.give(decision("a", adds=("x",))) is None
    assert handmade.give(decision("b", adds=("x",))) == "files"
    assert handmade.give(decision("c", removes=("x",))) is None
    assert handmade.give(decision("d", adds=("x",))) == "files"
    assert handmade.give(decision("e", adds=("y", "y"))) == "files"


def test_a_schema_must_go_with_the_tables() -> None:
    """Two writers create a table with other types: the first decides. Files for no table have no schema."""
    handmade = HandmadeLog()
    assert handmade.give(decision("n", adds=("x",), schema=None)) == "schema"
    assert handmade.give(decision("a", adds=("x",))) is None
    assert handmade.give(decision("b", adds=("y",), schema=(Column("ts", "timestamp"), Column("value", "string")))) == (
        "schema"
    )
    assert handmade.give(decision("c", adds=("y",))) is None
    assert handmade.state.tables["t"].created == 2


def test_columns_are_added_and_widened_and_nothing_else() -> None:
    """The merged schema has every column, in the wider type; folds must agree."""
    small, large = (Column("a", "integer"),), (Column("b", "double"), Column("a", "long"))
    assert merged_schema(small, large) == (Column("a", "long"), Column("b", "double"))
    assert merged_schema(large, small) == large
    assert merged_schema(small, (Column("a", "string"),)) is None
    assert merged_schema(large, (Column("a", "double"),)) == (Column("b", "double"), Column("a", "double"))
    assert merged_schema((Column("a", "float"),), (Column("a", "long"),)) is None
    assert merged_schema(small, (Column("a", "integer", "sum"),)) is None
    handmade = HandmadeLog()
    assert handmade.give(decision("a", adds=("x",))) is None
    assert handmade.give(decision("b", adds=("y",), schema=(*COLUMNS, Column("n", "long")))) is None
    assert handmade.state.tables["t"].schema == (*COLUMNS, Column("n", "long"))
    assert (handmade.state.tables["t"].created, handmade.state.tables["t"].schema_number) == (1, 2)


def test_what_is_void_changes_nothing() -> None:
    """A decision over two tables of which one does not fit leaves the other alone."""
    handmade = HandmadeLog()
    good, bad = Change(schema=COLUMNS), Change(schema=None)
    assert handmade.give(Decision(staging("a"), {"good": good, "missing": bad})) == "schema"
    assert handmade.state.tables == {}
    assert handmade.state.decided == {}


def test_old_snapshots_are_forgotten_and_the_last_one_never() -> None:
    """Publications, from the next one on, and removed files are kept for the time that snapshots are, by the records'
    own times."""
    handmade = HandmadeLog(Parameters(snapshots_kept_s=10))
    handmade.give(lease(0))
    for step in range(5):
        handmade.at_us += 4_000_000
        assert handmade.give(decision(f"{step}", adds=(f"f{step}",), removes=(f"f{step - 1}",) if step else ())) is None
        assert handmade.publish(handmade.state.number) is None
    log_state = handmade.state
    assert [published.through for published in log_state.publications] == [4, 6, 8, 10]
    assert log_state.forgotten_through == 2
    assert set(log_state.removed["t"]) == {"f1", "f2", "f3"}
    handmade.at_us += 100_000_000
    handmade.give(decision("last", adds=("z",)))
    assert handmade.publish(handmade.state.number) is None
    assert [published.through for published in log_state.publications] == [10, 12]
    assert log_state.removed == {}


@pytest.mark.slow
def test_many_removed_files_are_forgotten_at_once() -> None:
    """A million of them: with time that grows with their square this would end at the time limit."""
    handmade = HandmadeLog(Parameters(snapshots_kept_s=10))
    handmade.give(lease(0))
    handmade.state.removed["t"] = dict.fromkeys(map(str, range(1_000_000)), handmade.at_us)
    handmade.at_us += 100_000_000
    handmade.give(decision("last", adds=("z",)))
    assert handmade.publish(handmade.state.number) is None
    assert handmade.state.removed == {}


def test_what_waits_to_be_published_changes_no_file_of_the_last_snapshot() -> None:
    """Neither a file that it adds, nor one that it removes, be it of the snapshot or of another that waits."""
    handmade = HandmadeLog()
    handmade.give(lease(0))
    handmade.give(decision("a", adds=("x", "y")))
    handmade.publish(2)
    assert handmade.state.published_files() == {"t": ["y", "x"]}
    assert handmade.give(decision("b", adds=("z",), removes=("x",))) is None
    assert handmade.give(decision("c", adds=("w",), removes=("z",))) is None
    assert sorted(handmade.state.published_files()["t"]) == ["x", "y"]
    handmade.publish(5)
    assert sorted(handmade.state.published_files()["t"]) == ["w", "y"]


def _eventful() -> LogState:
    handmade = HandmadeLog()
    handmade.give(lease(0))
    handmade.give(decision("a", origin=0, adds=("x", "y")))
    handmade.abort("b")
    handmade.publish(2)
    handmade.give(decision("c", origin=2, adds=("z",), removes=("x",)))
    handmade.give(decision("void", origin=2))
    return handmade.state


def test_a_checkpoint_gives_the_fold_back() -> None:
    """What is written and read is the same state, and goes on in the same way."""
    log_state = _eventful()
    again = decode_checkpoint(encode_checkpoint(log_state), log_state.number, Parameters())
    assert vars(again) == vars(log_state)
    for state in (log_state, again):
        handmade = HandmadeLog()
        handmade.state = state
        assert handmade.give(decision("d", origin=2)) == "chain"
        assert handmade.give(decision("b", origin=5)) == "aborted"
        assert handmade.abort("a") == "decided"
        assert handmade.give(decision("d", origin=5, removes=("z",))) is None
        assert handmade.give(Publication(1, 10, {"t": 3})) is None
    assert vars(again) == vars(log_state)


def test_a_checkpoint_is_due_after_so_many_records() -> None:
    """Counted from the last one."""
    log_state = LogState(Parameters())
    log_state.number = 7 + RECORDS_BETWEEN_MIN
    assert (due(log_state, 7), due(log_state, 8)) == (True, False)
