"""Tests of committing user transactions: conflicts, retries and lost responses."""

from collections import Counter
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import lake
from edgewater.errors import RetryError, StopError
from edgewater.system.backoff import Backoff
from lake.snapshot import unwrap_snapshot
from lake.staging import row_deletion
from lake.staging.predicates import parse_predicate
from lake.stores.storage import DirectoryStorage
from lake.tables.staging import PreparedTransaction
from lake.transaction_log.coordinator import AbortedError
from lake.transaction_log.records import Abort
from lake.user_transactions.commit import commit_pending_rows
from tests.support.data.lake_pairs import all_rows, in_block, on_disk, pairs


@pytest.fixture
def here(tmp_path: Path) -> lake.Lake:
    """A lake whose table a has rows 1 to 3 and 4 to 6 in two files, and whose table b is empty."""
    here = lake.open(tmp_path / "lake", create=True)
    here.commit({"a": pairs((1, "u"), (2, "v"), (3, "w"))})
    here.commit({"a": pairs((4, "u"), (5, "v"), (6, "w"))})
    here.close()
    return here


def test_conflicting_transaction_without_reads_is_retried_automatically(here: lake.Lake) -> None:
    with here.transaction() as t:
        t.overwrite("a", pairs((1, "second")), where="id <= 2")
        with here.transaction() as other:
            other.overwrite("a", pairs((1, "first")), where="id = 1")
    assert t.number is not None
    assert other.number is not None
    assert t.number > other.number
    assert all_rows(here, "a")[:2] == [(1, "second"), (3, "w")]
    assert sum(isinstance(record.body, Abort) for record, _ in here._commits.records()) == 1
    named = {record.body.staging for record, _ in here._commits.records() if isinstance(record.body, Abort)}
    assert not [name for name in on_disk(here, "a") if any(name.startswith(staging) for staging in named)]


def test_conflicting_transaction_with_reads_raises_conflict_error(here: lake.Lake) -> None:
    """Its writes may depend on what it read, so it cannot be retried automatically."""
    others = []

    def block(t: lake.Transaction) -> None:
        (value,) = t.query("SELECT x FROM a WHERE id = 1").arrow()["x"].to_pylist()
        t.overwrite("a", pairs((1, f"{value}!")), where="id = 1")
        others.append(in_block(here, lambda other: other.overwrite("a", pairs((1, "first")), where="id = 1")).number)

    message = r"rows of table a .* were changed by transaction \d+ .*1 try"
    with pytest.raises(lake.ConflictError, match=message) as caught:
        in_block(here, block)
    assert (caught.value.tables, caught.value.transactions) == (("a",), tuple(others))
    assert all_rows(here, "a")[0] == (1, "first")


def test_transact_reruns_the_function_after_a_conflict(here: lake.Lake) -> None:
    others = 0

    def shout(t: lake.Transaction) -> None:
        nonlocal others
        (value,) = t.query("SELECT x FROM a WHERE id = 1").arrow()["x"].to_pylist()
        t.overwrite("a", pairs((1, f"{value}!")), where="id = 1")
        if others < 2:
            others += 1
            with here.transaction() as other:
                other.overwrite("a", pairs((1, f"{others}")), where="id = 1")

    t = here.transact(shout)
    assert t.removed == {"a": 1}
    assert all_rows(here, "a")[0] == (1, "2!")
    others = 0
    with pytest.raises(lake.ConflictError):
        here.transact(shout, timeout_s=0)


def test_conflict_retries_are_limited(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.user_transactions.commit.ATTEMPTS_MAX", 3)
    real = here._commits.prepare

    def prepare(*arguments: Any, **more: Any) -> PreparedTransaction:
        prepared = real(*arguments, **more)
        if more.get("removals"):
            monkeypatch.setattr(here._commits, "prepare", real)
            with here.transaction() as other:
                other.overwrite("a", pairs((1, "first")), where="id = 1")
            monkeypatch.setattr(here._commits, "prepare", prepare)
        return prepared

    monkeypatch.setattr(here._commits, "prepare", prepare)
    with pytest.raises(lake.ConflictError, match=r"\(3 tries\); run its block again"):
        in_block(here, lambda t: t.delete("a", where="id = 1"))
    assert all_rows(here, "a")[0] == (1, "first")


def test_conflict_publishes_the_commit_of_a_dead_process_for_the_retry(here: lake.Lake) -> None:

    def block(t: lake.Transaction) -> None:
        (value,) = t.query("SELECT x FROM a WHERE id = 1").arrow()["x"].to_pylist()
        t.overwrite("a", pairs((1, f"{value}!")), where="id = 1")

    begun = unwrap_snapshot(here.snapshot())
    gone = row_deletion.plan_deletion(begun, "a", [parse_predicate("a", "id = 1", (), begun.columns("a"))])
    assert gone is not None
    here._commits.commit(here._commits.prepare({"a": pairs((1, "first"))}, removals={"a": gone.removal}))
    with pytest.raises(lake.ConflictError):
        in_block(here, block)
    in_block(here, block)
    assert all_rows(here, "a")[0] == (1, "first!")


def test_lost_commit_response_is_resolved_without_duplicates(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.user_transactions.commit._BACKOFF", Backoff(0, 0))
    real = DirectoryStorage.create

    def lost(self: DirectoryStorage, path: str, content: bytes, point: str) -> bool:
        done = real(self, path, content, point)
        if point == "lake.decide":
            monkeypatch.setattr(DirectoryStorage, "create", real)
            raise RetryError("no answer")
        return done

    monkeypatch.setattr(DirectoryStorage, "create", lost)
    with here.transaction() as t:
        t.append("a", pairs((7, "x")))
    assert t.number is not None
    assert Counter(all_rows(here, "a"))[7, "x"] == 1

    def down(self: DirectoryStorage, path: str, content: bytes, point: str) -> bool:
        if point == "lake.decide":
            raise RetryError("no answer")
        return real(self, path, content, point)

    monkeypatch.setattr(DirectoryStorage, "create", down)
    files = on_disk(here, "a")
    with pytest.raises(RetryError, match="nothing was changed: no answer"):
        in_block(here, lambda t: t.append("a", pairs((8, "x"))))
    assert on_disk(here, "a") == files

    def gone(self: DirectoryStorage, path: str, content: bytes, point: str) -> bool:
        raise RetryError("no answer")

    monkeypatch.setattr(DirectoryStorage, "create", gone)
    with pytest.raises(StopError, match=r"it is not known whether the transaction staged as .* was committed"):
        in_block(here, lambda t: t.append("a", pairs((9, "x"))))


def test_invisible_or_unknown_commit_raises_stop_error(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.user_transactions.commit.PUBLISH_TIMEOUT_S", 0.05)
    monkeypatch.setattr(here._commits, "publish", lambda: 0)
    message = r"transaction \d+ is committed, but was not visible within 0.05 s; do not run it"
    with pytest.raises(StopError, match=message):
        in_block(here, lambda t: t.append("a", pairs((7, "x"))))


def test_failure_to_publish_names_its_cause(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.user_transactions.commit.PUBLISH_TIMEOUT_S", 0.05)
    monkeypatch.setattr(here._commits, "publish", Mock(side_effect=RetryError("No space left on device")))
    with pytest.raises(StopError, match=r"do not run it again.*No space left"):
        in_block(here, lambda t: t.append("a", pairs((7, "x"))))
    with pytest.raises(RetryError, match="No space left"):
        commit_pending_rows(here._commits)


def test_transaction_aborted_by_maintenance_is_staged_again(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    real = here._commits.prepare

    def prepare(*arguments: Any, **more: Any) -> PreparedTransaction:
        monkeypatch.setattr(here._commits, "prepare", real)
        prepared = real(*arguments, **more)
        here._commits.abort(prepared)
        with pytest.raises(AbortedError, match="aborted"):
            here._commits.commit(prepared)
        return prepared

    monkeypatch.setattr(here._commits, "prepare", prepare)
    with here.transaction() as t:
        t.append("a", pairs((7, "x")))
        t.delete("a", where="id = 1")
    assert all_rows(here, "a") == [(2, "v"), (3, "w"), (4, "u"), (5, "v"), (6, "w"), (7, "x")]


def test_delete_does_not_remove_concurrently_appended_rows(here: lake.Lake) -> None:
    with here.transaction() as t:
        t.delete("a", where="x = 'u'")
        here.commit({"a": pairs((7, "u"))})
    assert (t.removed, [row for row in all_rows(here, "a") if row[1] == "u"]) == ({"a": 2}, [(7, "u")])
