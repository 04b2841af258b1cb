"""Wake-ups between the handles of a lake's folder."""

import shutil
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import Mock

import pytest

from lake.commits import Commits, open_commits
from lake.stores import wake_ups
from lake.stores.wake_ups import LISTENERS_MAX, Waiter, WakeUpListener, wake_readers
from lake.tables.staging import PositionUpdate
from tests.support.data.lake_rows import readings
from tests.support.wait import DEADLINE_S, until


@pytest.fixture
def lake(tmp_path: Path) -> Iterator[Commits]:
    """A lake whose path is too long for the address of a socket."""
    with open_commits(tmp_path / ("long" * 40) / "lake", create=True) as lake:
        lake.write({"readings": readings(1), "results": readings(1)})
        lake.close()  # This lets another handle publish.
        yield lake


@pytest.fixture
def listener(lake: Commits) -> Iterator[WakeUpListener]:
    with WakeUpListener(lake.storage) as listener:
        yield listener


def watch(listener: WakeUpListener, table: str) -> Waiter:
    waiter = Waiter()
    waiter.watch([table])
    listener.add(waiter)
    return waiter


def wait_for_earlier_wake_ups(lake: Commits, listener: WakeUpListener) -> None:
    marker = watch(listener, "marker")
    wake_readers(lake.storage, ["marker"])
    assert marker.wait(DEADLINE_S)


def test_publication_through_another_path_wakes_every_listener(lake: Commits, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(lake.location)
    with WakeUpListener(lake.storage) as first, WakeUpListener(lake.storage) as second:
        waiters = watch(first, "readings"), watch(second, "readings")
        with open_commits(tmp_path / "link") as writer:
            writer.write({"readings": readings(1, seq=2)})

        assert all(waiter.wait(DEADLINE_S) for waiter in waiters)
        assert lake.snapshot().rows("readings") == 2


@pytest.mark.parametrize(
    ("table", "woken"), [("results", {"results"}), ("readings", {"readings", "readings_1m"})], ids=["step", "worker"]
)
def test_uncommitted_rows_wake_only_the_readers_of_their_table(
    lake: Commits, listener: WakeUpListener, table: str, woken: set[str]
) -> None:
    waiters = {name: watch(listener, name) for name in ("readings", "readings_1m", "results")}
    link = PositionUpdate(
        job="job", partition=0, origin_transaction=0, offset=1, topic_id="t", last_record_crc=1, state=b"state"
    )

    assert lake.open_uncommitted_writer().expose({table: readings(1, seq=2)}, [link])

    wait_for_earlier_wake_ups(lake, listener)
    assert {name for name, waiter in waiters.items() if waiter.wait(0)} == woken


def test_copy_of_a_lake_has_no_socket_and_wakes_no_reader_of_the_original(
    lake: Commits, listener: WakeUpListener, tmp_path: Path
) -> None:
    waiter = watch(listener, "readings")
    shutil.copytree(lake.location, tmp_path / "copy")  # This would fail for a socket.

    with open_commits(tmp_path / "copy") as copy:
        copy.write({"readings": readings(1, seq=2)})

    wait_for_earlier_wake_ups(lake, listener)
    assert not waiter.wait(0)


def test_suspended_listener_blocks_no_writer_and_costs_the_others_nothing(lake: Commits) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as suspended:
        suspended.bind(wake_ups._list_addresses(lake.storage)[0])
        writer = threading.Thread(
            target=lambda: [wake_readers(lake.storage, ["readings"]) for _ in range(2000)], daemon=True
        )
        writer.start()
        until(lambda: not writer.is_alive(), what="the writer")

        with WakeUpListener(lake.storage) as listener:
            wait_for_earlier_wake_ups(lake, listener)


def test_listener_beyond_the_limit_is_deaf_and_an_ended_one_frees_its_address(lake: Commits) -> None:
    with ExitStack() as cleanup:
        listeners = [cleanup.enter_context(WakeUpListener(lake.storage)) for _ in range(LISTENERS_MAX + 1)]
        assert [listener.is_listening for listener in listeners] == [True] * LISTENERS_MAX + [False]

        listeners[3].close()
        wait_for_earlier_wake_ups(lake, cleanup.enter_context(WakeUpListener(lake.storage)))


def test_listener_ignores_datagrams_that_no_writer_sends(lake: Commits, listener: WakeUpListener) -> None:
    waiter = watch(listener, "readings")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        for datagram in (b"", b"odd", b"x" * 10_001):
            sender.sendto(datagram, wake_ups._list_addresses(lake.storage)[0])

    wait_for_earlier_wake_ups(lake, listener)
    assert not waiter.wait(0)


@pytest.mark.parametrize("options", [None, {}], ids=["missing folder", "object store"])
def test_lake_without_a_folder_has_no_wake_ups(tmp_path: Path, options: dict[str, str] | None) -> None:
    location = tmp_path / "gone" if options is None else tmp_path
    storage = Mock(options=lambda: options, location=lambda _: str(location))

    wake_readers(storage, ["readings"])
    with WakeUpListener(storage) as listener:
        assert not listener.is_listening


def test_waiter_keeps_one_wake_up_for_its_next_wait() -> None:
    waiter = Waiter()
    waiter.wake()
    waiter.wake()

    assert [waiter.wait(0), waiter.wait(0)] == [True, False]
