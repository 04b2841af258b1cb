"""Tests of what the transaction log asks of an object store, and of what a handle that polls sees."""

import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from edgewater.errors import RetryError
from edgewater.system.clock import ManualClock
from lake.stores import paths
from lake.stores.polling import INTERVAL_MAX_S
from lake.transaction_log.checkpoint import RECORDS_BETWEEN_MIN
from lake.transaction_log.coordinator import AbortedError, Coordinator
from lake.transaction_log.log_state import LakeParameters
from lake.transaction_log.object_store_log import open_transaction_log
from lake.transaction_log.records import Decision
from tests.support.data.lake_log import MemoryStorage


class CountingStore(MemoryStorage):
    """An object store in memory that notes the kind of each request."""

    def __init__(self) -> None:
        super().__init__(lambda _: None)
        self.requests: list[str] = []
        self.is_listing_down = False

    def create(self, path: str, content: bytes, point: str) -> bool:
        self.requests.append("PUT")
        return super().create(path, content, point)

    def read(self, path: str) -> bytes | None:
        self.requests.append("GET")
        return super().read(path)

    def delete_many(self, file_paths: Sequence[str]) -> None:
        for path in reversed(file_paths):
            self.delete(path)

    def list_after(self, folder: str, path: str) -> Sequence[str]:
        return [name for name in self.list(folder) if f"{folder}/{name}" > path]

    def list(self, folder: str) -> list[str]:
        self.requests.append("LIST")
        if self.is_listing_down:
            raise RetryError("down")
        return super().list(folder)

    def options(self) -> dict[str, str]:  # type: ignore[override]  # Only an object store has options.
        return {}


class Cluster:
    """One store and one clock, and handles on machines that differ in their temporary folder."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.store = CountingStore()
        self.clock = ManualClock()
        self._folder = folder
        self._monkeypatch = monkeypatch

    def open(self, machine: str) -> Coordinator:
        (self._folder / machine).mkdir(exist_ok=True)
        self._monkeypatch.setattr(tempfile, "tempdir", str(self._folder / machine))
        holder = paths.new_id()
        log = open_transaction_log(self.store, LakeParameters(), self.clock, holder, polls=True)
        handle = Coordinator(log, pytest.fail, self.clock, holder)
        get_published(handle)
        return handle

    def count(self, action: Callable[[], object]) -> list[str]:
        self.store.requests.clear()
        action()
        return [*self.store.requests]

    def watch(self, handle: Coordinator, seconds: float) -> None:
        """Let time pass while the handle does what an idle service does every second."""
        for _ in range(round(seconds)):
            self.clock.advance(1)
            handle.apply()
            handle.may_lead()


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return Cluster(tmp_path, monkeypatch)


def get_published(handle: Coordinator) -> int:
    return handle.poll_state(lambda state: state.published_through)


def decide(handle: Coordinator) -> Decision:
    return Decision(handle.poll_state(lambda state: paths.new_staging(state.number)), {})


def write(handle: Coordinator) -> int:
    number = handle.commit(decide(handle))
    assert handle.apply() == number
    return number


def test_idle_handle_makes_one_request_a_minute(cluster: Cluster) -> None:
    handle = cluster.open("a")
    write(handle)
    cluster.watch(handle, 120)
    assert cluster.count(lambda: cluster.watch(handle, 600)) == ["LIST"] * 10


def test_each_record_costs_a_put_and_a_list(cluster: Cluster) -> None:
    handle = cluster.open("a")
    assert cluster.count(lambda: write(handle)) == ["PUT", "LIST"] * 3  # the commit, the lease and the publication
    assert cluster.count(handle.release_if_idle) == ["PUT", "LIST"]


def test_write_on_the_same_machine_is_seen_at_once(cluster: Cluster) -> None:
    reader, writer = cluster.open("a"), cluster.open("a")
    assert write(writer) == get_published(reader)
    assert cluster.count(lambda: get_published(reader)) == []


def test_own_write_does_not_hide_a_signal_that_came_just_before(cluster: Cluster) -> None:
    first, second = cluster.open("a"), cluster.open("a")
    first.commit(decide(first))
    number = write(second)
    first._log.announce()
    assert get_published(first) == number


@pytest.mark.parametrize("transactions", [1, 2 * RECORDS_BETWEEN_MIN])
def test_write_on_another_machine_is_seen_within_a_minute_even_if_its_records_are_cleaned(
    cluster: Cluster, transactions: int
) -> None:
    reader, writer = cluster.open("a"), cluster.open("b")
    cluster.watch(reader, 600)
    number = max(write(writer) for _ in range(transactions))
    assert (paths.transaction_path(1) in cluster.store.objects) == (transactions == 1)
    assert get_published(reader) == 0
    cluster.clock.advance(INTERVAL_MAX_S)
    assert get_published(reader) == number


def test_urgent_handle_sees_another_machine_within_two_seconds(cluster: Cluster) -> None:
    reader, writer = cluster.open("a"), cluster.open("b")
    reader._log.set_urgent(True)
    assert cluster.count(lambda: cluster.watch(reader, 600)) == ["LIST"] * 300
    number = write(writer)
    cluster.clock.advance(2)
    assert get_published(reader) == number


def test_polling_speeds_up_while_another_machine_writes_often(cluster: Cluster) -> None:
    reader, writer = cluster.open("a"), cluster.open("b")
    for _ in range(90):
        write(writer)
        cluster.watch(reader, 1)
    number = write(writer)
    cluster.clock.advance(1)
    assert get_published(reader) == number


def test_commit_from_a_recent_state_is_checked_against_the_whole_log(cluster: Cluster) -> None:
    stale, other = cluster.open("a"), cluster.open("b")
    decision = decide(stale)
    assert other.give_up(decision.staging)
    with pytest.raises(AbortedError, match="aborted"):
        stale.commit(decision)


def test_commit_from_a_recent_state_does_not_count_in_a_cleaned_range(cluster: Cluster) -> None:
    stale, other = cluster.open("a"), cluster.open("b")
    last = max(write(other) for _ in range(2 * RECORDS_BETWEEN_MIN))
    assert stale.commit(decide(stale)) > last


def test_records_of_a_failed_refresh_are_not_served(cluster: Cluster) -> None:
    reader, writer = cluster.open("a"), cluster.open("b")
    write(writer)
    cluster.store.is_listing_down = True
    with pytest.raises(RetryError):
        reader.read_state(lambda _: None)
    with pytest.raises(RetryError):
        get_published(reader)


def test_lease_is_not_taken_from_a_holder_whose_heartbeat_was_not_polled_yet(cluster: Cluster) -> None:
    leader, other = cluster.open("a"), cluster.open("b")
    write(leader)
    other.commit(decide(other))
    other.apply()
    cluster.clock.advance(4.5)
    other.apply()
    write(leader)
    cluster.clock.advance(0.75)
    other.apply()
    assert not other.holds_lease()


def test_lease_is_not_released_over_a_commit_that_was_not_polled_yet(cluster: Cluster) -> None:
    leader, other = cluster.open("a"), cluster.open("b")
    write(leader)
    number = other.commit(decide(other))
    assert not leader.release_if_idle()
    assert leader.apply() == number


def test_maintenance_plans_again_if_its_polled_state_was_outdated(cluster: Cluster) -> None:
    maintainer, other = cluster.open("a"), cluster.open("b")
    write(other)
    other.release()
    cluster.clock.advance(8)
    assert [maintainer.try_acquire_lease() for _ in range(2)] == [False, True]


def test_unusable_signal_file_only_delays_readers(cluster: Cluster, tmp_path: Path) -> None:
    reader, writer = cluster.open("a"), cluster.open("a")
    (tmp_path / "a").rmdir()
    number = write(writer)
    cluster.clock.advance(INTERVAL_MAX_S)
    assert get_published(reader) == number


def test_machine_without_a_temporary_folder_writes_and_polls(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail() -> str:
        raise FileNotFoundError("No usable temporary directory found")

    monkeypatch.setattr(tempfile, "gettempdir", fail)
    reader, writer = cluster.open("a"), cluster.open("a")
    number = write(writer)
    cluster.clock.advance(INTERVAL_MAX_S)
    assert get_published(reader) == number
