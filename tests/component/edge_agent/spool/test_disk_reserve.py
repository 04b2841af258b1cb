"""Fill a small tmpfs under a spool, with its own backlog and with another program's log."""

import contextlib
import errno
import os
import shutil
import subprocess
from dataclasses import replace
from unittest.mock import Mock

import pytest

from edge_agent.spool.disk_reserve import RESERVE_BYTES, RESERVE_NAME, reserve_fits
from edge_agent.spool.overflow import POLICIES
from edge_agent.spool.spool import SpoolPosition, SpoolSettings
from edge_agent.spool_file import FILE_NAME
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.errors import RetryError, StopError
from edgewater.limits import MIB
from edgewater.system.clock import ManualClock
from tests.support.cases import as_extended, extended_except
from tests.support.data.spooled import append_batches, batch, body, open_spool, value_of
from tests.support.fakes.sender_bench import Bench
from tests.support.faults.chaos_disk import full_disk, small_disk
from tests.support.required import requires

SETTINGS = SpoolSettings(compress=False, reserve=True)


class Card:
    """A disk with a spool, and a log that takes all free space before each operation once `has_greedy_log` is set."""

    def __init__(self, disk, settings):
        self.disk = disk
        self.folder = disk / "spool"
        self.settings = settings
        self.clock = ManualClock()
        self.has_greedy_log = False
        self.accepted = []
        self.delivered = []
        self.spool = None

    def open(self):
        self.write_log()
        self.spool = open_spool(self.folder, settings=self.settings, clock=self.clock, first_random=len(self.accepted))

    def restart(self):
        self.spool.close()
        self.open()

    def kill_and_restart(self, scratch):
        """Put the files back as they were while the spool was open."""
        shutil.copytree(self.folder, scratch)
        self.spool.close()
        shutil.rmtree(self.folder)
        shutil.move(scratch, self.folder)
        self.open()

    def write_log(self):
        if self.has_greedy_log:
            with (self.disk / "log").open("ab", buffering=0) as log, contextlib.suppress(OSError):
                while True:
                    log.write(bytes(MIB))

    def offer(self, pad=3000, count=20):
        """Offer batches as the sender does, with a second attempt, and return how many were accepted."""
        values = range(len(self.accepted), len(self.accepted) + count)
        for _ in range(2):
            self.clock.advance(0.25)
            self.write_log()
            self.spool.restore_reserve()
            with contextlib.suppress(RetryError):
                results = self.spool.append([batch(value, pad=pad) for value in values])
                accepted_count = sum(isinstance(result, SpoolPosition) for result in results)
                self.accepted += values[:accepted_count]
                return accepted_count
        return 0

    def fill(self, pad=3000, count=20):
        while self.offer(pad, count):
            pass

    def drain(self):
        """Read and delete the backlog. Only the deletion that meets the full disk may fail."""
        failures = 0
        for session in self.spool.list_sessions():
            messages = self.spool.read(session.epoch, 1, 1 << 30, 1 << 30)
            self.delivered += [value_of(spooled.message) for spooled in messages]
            has_more = True
            while has_more:
                self.write_log()
                try:
                    has_more = self.spool.trim(session.epoch, session.last_seq)
                except RetryError:
                    failures += 1
                    assert failures == 1
        assert self.spool.batches == 0
        assert self.delivered == self.accepted

    def measure(self, name):
        return (self.folder / name).stat().st_blocks * 512


@pytest.fixture
def mount(tmp_path):
    requires("small-disk")
    with contextlib.ExitStack() as stack:

        def mount_disk(size):
            stack.enter_context(small_disk(tmp_path / "card", size))
            return tmp_path / "card"

        yield mount_disk


@pytest.fixture
def open_card(mount):
    cards = []

    def open_one(size, settings=SETTINGS):
        cards.append(Card(mount(size), settings))
        cards[-1].open()
        return cards[-1]

    yield open_one
    for card in cards:
        card.spool.close()


@pytest.mark.parametrize("size", extended_except(["2m", "5m", "7m", "11m", "16m"], "2m", "7m"))
@pytest.mark.parametrize("interruption", ["none", "stop", "kill"])
def test_backlog_that_filled_the_disk_is_deleted_although_a_log_takes_the_rest(open_card, tmp_path, size, interruption):
    card = open_card(size)
    card.fill()
    assert len(card.accepted) > 150
    assert "disk is full" in card.spool.disk_problem

    card.has_greedy_log = True
    if interruption == "stop":
        card.restart()
    elif interruption == "kill":
        card.kill_and_restart(tmp_path / "scratch")

    for _ in range(3):
        card.drain()
        assert not card.spool.disk_problem
        assert card.offer()
        card.fill()


@pytest.mark.parametrize(("pad", "count"), [(0, 200), (400_000, 30), *as_extended((600, 100), (400_000, 1))])
def test_small_and_large_batches_keep_flowing_after_a_log_fills_the_disk(open_card, pad, count):
    card = open_card("24m")
    for _ in range(10):
        card.offer(pad, count)

    card.has_greedy_log = True
    for _ in range(5):
        card.fill(pad, count)
        card.drain()
        assert card.offer(pad, count)


def test_wal_that_a_large_commit_has_extended_does_not_outgrow_the_reserve(open_card):
    card = open_card("48m")
    assert card.offer(count=2600) == 2600
    card.offer()

    card.has_greedy_log = True
    card.fill(count=100)
    card.drain()
    assert card.offer()


def test_commit_that_could_never_be_checkpointed_is_cut_short(open_card):
    card = open_card("16m")
    assert 0 < card.offer(count=3000) < 3000

    card.has_greedy_log = True
    card.drain()
    assert card.offer()


@pytest.mark.parametrize("is_running", [True, False])
def test_empty_spool_keeps_working_when_a_log_fills_the_disk(open_card, is_running):
    card = open_card("8m")
    card.has_greedy_log = True
    if not is_running:
        card.restart()
    assert not card.spool.disk_problem

    for _ in range(100):
        assert card.offer() == 20
        card.drain()
    for _ in range(10):
        card.restart()
        assert card.offer(pad=400_000, count=1)
        card.drain()
    assert not card.spool.damage


def test_times_of_a_backlog_can_be_corrected_on_a_full_disk(open_card):
    card = open_card("8m")
    card.fill()
    card.has_greedy_log = True
    card.restart()
    card.write_log()

    (session,) = card.spool.list_sessions()
    seq = 1
    while seq is not None:
        seq = card.spool.rewriter.rewrite_bodies(session.epoch, seq, MIB, lambda *_: body([-1], pad=3000))
    card.accepted = [-1] * len(card.accepted)
    card.drain()


def test_extended_wal_is_no_damage_after_a_kill(open_card, tmp_path):
    card = open_card("8m")
    card.fill()
    card.has_greedy_log = True
    card.restart()
    card.kill_and_restart(tmp_path / "scratch")
    assert not card.spool.damage
    card.drain()


@pytest.mark.parametrize("policy", POLICIES)
def test_full_disk_drops_nothing_and_the_spool_does_not_grow(open_card, policy):
    card = open_card("8m", replace(SETTINGS, policy=policy))
    card.fill()
    size = card.measure(FILE_NAME)
    assert shutil.disk_usage(card.disk).free > MIB

    card.restart()
    card.fill()
    assert card.measure(FILE_NAME) == size
    assert card.spool.counts.dropped_rows == 0
    card.drain()


def test_nothing_is_dropped_for_a_batch_that_waits_for_the_disk(open_card):
    card = open_card("3m", replace(SETTINGS, policy="drop-oldest", bytes_max=500_000))
    assert card.offer(pad=400_000, count=1)
    card.offer(count=1)
    waiting, accepted = card.spool.append([replace(batch(pad=400_000), function="other"), batch(2)])
    assert isinstance(waiting, RetryError)
    assert isinstance(accepted, SpoolPosition)
    assert card.spool.counts.dropped_rows == 0


def test_reserve_returns_when_the_backlog_is_deleted(open_card):
    card = open_card("20m")
    card.fill()
    assert not (card.folder / RESERVE_NAME).exists()

    card.drain()
    card.clock.advance(1)
    card.spool.restore_reserve()
    assert card.measure(RESERVE_NAME) == RESERVE_BYTES

    card.fill()
    card.drain()


def test_pages_are_kept_if_returning_them_would_not_restore_the_reserve(open_card):
    card = open_card("8m")
    card.fill()
    card.has_greedy_log = True
    card.drain()
    size = card.measure(FILE_NAME)
    card.clock.advance(60)
    card.offer()
    assert card.measure(FILE_NAME) == size


def test_sender_reports_the_full_disk_and_resumes_when_there_is_room(mount):
    disk = mount("16m")
    bench = Bench(disk / "spool", SETTINGS)
    sender = bench.sender
    with contextlib.closing(bench.spool):
        with full_disk(disk):
            sender.run_once([SubmittedBatch(number, batch(pad=3000)) for number in range(400)])
            for _ in range(40):
                bench.clock.advance(0.25)
                sender.run_once([])
            assert 0 < len(bench.answers) < 400
            assert "the disk is full" in sender.status.last_error
            assert bench.spool.disk_problem

        for _ in range(3):
            bench.clock.advance(1)
            sender.run_once([])
        assert bench.answers == [(number, "") for number in range(400)]
        assert (sender.status.last_error, bench.spool.disk_problem) == ("", "")
        assert (disk / "spool" / RESERVE_NAME).stat().st_size == RESERVE_BYTES


def test_backlog_counts_as_acknowledged_although_it_cannot_be_deleted(mount):
    disk = mount("1m")
    bench = Bench(disk / "spool", SpoolSettings(compress=False))
    with contextlib.closing(bench.spool):
        connection = bench.complete_handshake()
        bench.sender.run_once([SubmittedBatch(1, batch(pad=30_000))])
        assert not bench.sender.is_backlog_acknowledged

        with full_disk(disk):
            bench.acknowledge(connection, (bench.spool.list_sessions()[0].epoch, 1))
            assert bench.sender.is_backlog_acknowledged
            assert not bench.spool.drained


def test_disk_without_room_for_one_batch_is_reported_at_once_and_used_later(open_card):
    card = open_card("512k")
    assert "disk is full" in card.spool.disk_problem
    assert not card.offer()

    subprocess.run(["mount", "-o", "remount,size=3m", card.disk], check=True)
    card.clock.advance(1)
    assert card.offer()


def test_second_agent_leaves_the_reserve_of_the_first(open_card):
    card = open_card("8m")
    with full_disk(card.disk), pytest.raises(StopError, match="in use"):
        open_spool(card.folder, settings=SETTINGS)
    assert card.measure(RESERVE_NAME) == RESERVE_BYTES


def test_reserve_fits_only_on_a_writable_disk_with_room(open_card):
    card = open_card("8m")
    card.spool.close()
    assert reserve_fits(card.folder)
    assert not reserve_fits(card.disk / "missing")
    with full_disk(card.disk):
        assert not reserve_fits(card.folder)

    subprocess.run(["mount", "-o", "remount,ro", card.disk], check=True)
    assert not reserve_fits(card.folder)


@pytest.mark.parametrize("has_fallocate", [True, False])
def test_reserve_is_allocated_once_and_then_left_alone(tmp_path, monkeypatch, has_fallocate):
    if not has_fallocate:
        monkeypatch.delattr(os, "posix_fallocate")
    open_spool(tmp_path, settings=SETTINGS).close()
    reserve = tmp_path / RESERVE_NAME
    assert reserve.stat().st_blocks * 512 >= reserve.stat().st_size == RESERVE_BYTES

    os.utime(reserve, (1, 1))
    with contextlib.closing(open_spool(tmp_path, settings=SETTINGS)) as spool:
        append_batches(spool, batch())
        spool.restore_reserve()
    assert reserve.stat().st_mtime == 1


def test_spool_grows_without_a_reserve_if_files_may_not_be_that_large(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "posix_fallocate", Mock(side_effect=OSError(errno.EFBIG, "File too large")))
    with contextlib.closing(open_spool(tmp_path, settings=SETTINGS)) as spool:
        append_batches(spool, *[batch(pad=3000)] * 500)
        assert not spool.confinement


@pytest.mark.parametrize("settings", [SpoolSettings(), replace(SETTINGS, in_memory=True)])
def test_other_spools_have_no_reserve(tmp_path, settings):
    open_spool(tmp_path, settings=settings).close()
    assert not (tmp_path / RESERVE_NAME).exists()
