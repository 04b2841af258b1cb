"""Which spool a start gets on a real small file system, and what comes along from memory."""

import contextlib
import itertools
import json
import random
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.agent_trial import is_on_trial
from edge_agent.backlog_sender import BacklogSender
from edge_agent.clock.correction import create_clock_corrector, read_held_back_above
from edge_agent.settings import AgentSettings
from edge_agent.spool.errors import SpoolDiskError, SpoolLockedError
from edge_agent.spool.spool import NewBatch, Spool
from edge_agent.stand_in import StandIn
from edge_agent.uplink.reconnect import ReconnectPolicy
from edgewater.errors import RetryError, StopError
from edgewater.protocol import columns, wire
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints
from edgewater.protocol.names import EPOCH_MAX, epoch_created_s
from tests.support.cases import as_extended
from tests.support.data.child_batches import children_body
from tests.support.data.spooled import DEVICE, append_batches, batch, open_spool
from tests.support.fakes.standing_clock import TRUE_US, WAIT_S, WRONG_US, Clocks, read_rows
from tests.support.faults.chaos_disk import full_disk, read_only_disk, small_disk
from tests.support.required import requires


class Device:
    """A card with a used spool, a run folder of 8 MiB, and a clock that is not set."""

    def __init__(self, card: Path, run_dir: Path) -> None:
        self.card = card
        self.run_dir = run_dir
        self.clocks = Clocks()
        self._randoms = itertools.count(1, 100)

    @contextlib.contextmanager
    def start(self, *, is_on_trial: bool = False, device: str = DEVICE, **changes) -> Iterator[Spool]:
        def create(folder, settings):
            first_random = next(self._randoms)
            return open_spool(folder, device=device, clock=self.clocks, settings=settings, first_random=first_random)

        settings = AgentSettings(**{"dir": self.card / "spool", "run_dir": str(self.run_dir), **changes})
        self.stand_in = StandIn(settings, device, create)
        with (
            contextlib.closing(self.stand_in) as stand_in,
            contextlib.closing(stand_in.open_best_spool(is_on_trial=is_on_trial)) as spool,
        ):
            yield spool


@pytest.fixture
def device(tmp_path: Path) -> Iterator[Device]:
    requires("small-disk")
    with small_disk(tmp_path / "card", "16m"), small_disk(tmp_path / "run", "8m"):
        device = Device(tmp_path / "card", tmp_path / "run")
        with device.start():
            assert not device.stand_in.is_in_use
        yield device


def read_messages(spool: Spool) -> list[bytes]:
    sessions = spool.list_sessions()
    return [each.message for session in sessions for each in spool.read(session.epoch, 1, 1 << 30, 10_000)]


def test_unacknowledged_messages_come_along_unchanged_and_epochs_keep_rising(device: Device) -> None:
    with device.start() as spool:
        (on_card,) = append_batches(spool, batch(1))
        expected = read_messages(spool)
    with read_only_disk(device.card), device.start() as spool:
        in_memory, _, last = append_batches(spool, batch(2), batch(3), batch(4, priority=0))
        spool.trim(in_memory.epoch, 1)
        expected += read_messages(spool)

    with device.start() as spool:
        assert (read_messages(spool), spool.batches) == (expected, 3)
        (afterwards,) = append_batches(spool, batch(5))
    times_s = [epoch_created_s(position.epoch) for position in (on_card, in_memory, last, afterwards)]
    assert times_s == sorted(set(times_s))
    assert list(device.run_dir.iterdir()) == []


@pytest.mark.parametrize("case", ["on trial", "no run folder", "run folder on the card", "not mounted"])
def test_start_on_an_unwritable_disk_fails_where_no_stand_in_is_allowed(device: Device, case: str) -> None:
    (device.card / "run").mkdir()
    changes = {
        "on trial": {"is_on_trial": True},
        "no run folder": {"run_dir": ""},
        "run folder on the card": {"run_dir": str(device.card / "run")},
        "not mounted": {"dir": device.card / "mount-point"},
    }[case]
    with read_only_disk(device.card), pytest.raises(SpoolDiskError), device.start(**changes):
        pass


def test_unwritable_spool_of_another_device_gets_no_stand_in(device: Device) -> None:
    with read_only_disk(device.card), pytest.raises(StopError, match="belongs to"), device.start(device="other"):
        pass


def test_stand_in_holds_the_lock_of_the_card(device: Device, tmp_path: Path) -> None:
    second = Device(device.card, tmp_path / "other-run")
    with read_only_disk(device.card), device.start(), pytest.raises(SpoolLockedError), second.start():
        pass


@pytest.mark.parametrize("rows", [200, *as_extended(56)])
@pytest.mark.parametrize("policy", ["reject", "drop-oldest"])
def test_full_stand_in_follows_the_policy_within_a_quarter_of_the_run_folder(
    device: Device, policy: str, rows: int
) -> None:
    generator = random.Random(1)
    with read_only_disk(device.card), device.start(spool_policy=policy) as spool:
        sizes = []
        for _ in range(150_000 // rows):
            body = wire.encode_columns([columns.float_column("value", [generator.random() for _ in range(rows)])])
            (result,) = spool.append([NewBatch("levels", rows, body)])
            sizes.append(sum(path.stat().st_size for path in device.stand_in.folder.iterdir()))

        assert isinstance(result, RetryError) == (policy == "reject")
        assert (spool.counts.dropped_batches > 0) == (policy == "drop-oldest")
    assert 1 << 20 < max(sizes) <= 2 << 20


def test_unreadable_stand_in_is_reported_and_kept_while_the_card_is_used(device: Device) -> None:
    with read_only_disk(device.card), device.start() as spool:
        append_batches(spool, batch(1))

    with read_only_disk(device.run_dir), device.start() as spool:
        assert (device.stand_in.is_in_use, spool.batches) == (False, 0)
        assert spool.damage.startswith("rows in memory may be lost")
    with device.start() as spool:
        assert spool.batches == 1


def test_flagged_rows_of_card_and_memory_are_never_rewritten_and_all_get_a_correction(device: Device) -> None:
    def measure(spool: Spool, child: str, *, is_sent: bool) -> None:
        corrector = create_clock_corrector(spool, device.clocks, WAIT_S)
        corrector.step(0, answered=is_sent)
        body = children_body([child], time_us=device.clocks.now_us)
        append_batches(spool, corrector.flag_or_correct(NewBatch("readings", 1, body)))
        corrector.step(WAIT_S, answered=is_sent)

    with device.start() as spool:
        measure(spool, "a", is_sent=False)
        expected = read_messages(spool)
    device.clocks.now_us = WRONG_US + 7
    with read_only_disk(device.card), device.start() as spool:
        measure(spool, "b", is_sent=True)
        expected += read_messages(spool)

    with device.start() as spool:
        corrector = create_clock_corrector(spool, device.clocks, WAIT_S)
        assert corrector.held_back_above == EPOCH_MAX
        device.clocks.now_us = TRUE_US
        for now_s in range(10, 20):
            corrector.step(now_s, answered=True)

        assert read_messages(spool)[:2] == expected
        corrections = read_rows(spool, "clock_corrections")
        shifts_us = {(row.get("device"), row["clock"]): row["shift_us"] for _, row in corrections}
        times_us = [row["ts"] + shifts_us[row["device"], row["unset_clock"]] for _, row in read_rows(spool, "readings")]
        assert times_us == [TRUE_US, TRUE_US]


def test_backlog_of_a_killed_agent_opens_without_any_room_and_keeps_the_lock(device: Device, tmp_path: Path) -> None:
    folder = device.card / "spool"
    with device.start() as spool:
        append_batches(spool, batch(1))
        expected = read_messages(spool)
        shutil.copytree(folder, tmp_path / "killed")
    shutil.copytree(tmp_path / "killed", folder, dirs_exist_ok=True)
    (folder / "spool.sqlite.reserve").unlink()
    device.stand_in.request()

    with full_disk(device.card), device.start(), contextlib.closing(device.stand_in.open_backlog()) as backlog:
        assert read_messages(backlog) == expected
        with pytest.raises(SpoolLockedError), Device(device.card, tmp_path / "other-run").start():
            pass
    with device.start() as spool:
        assert (read_messages(spool), spool.damage) == (expected, "")


def test_backlog_sender_releases_no_rows_that_wait_for_the_clock(device: Device, monkeypatch) -> None:
    monkeypatch.setattr("edge_agent.clock.correction.read_boot_id", lambda: device.clocks.boot)
    with device.start() as spool:
        (earlier,) = append_batches(spool, batch(1))
    with device.start() as spool:
        create_clock_corrector(spool, device.clocks, WAIT_S).step(0, answered=False)
        append_batches(spool, batch(2))
        settings = AgentSettings()
        endpoints = parse_mqtt_endpoints(settings.mqtt, "mqtt")
        reconnect = ReconnectPolicy(endpoints, settings.balancing, random.Random(1), settings.broker_failback_s)

        BacklogSender(spool, settings, reconnect, device.clocks)  # It is never started, and connects nowhere.
        assert read_held_back_above(spool) == earlier.epoch


def test_trials_of_installed_and_downloaded_versions_are_recognized(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "current"))
    assert not is_on_trial("")
    assert not is_on_trial(json.dumps({"folder": "agents", "agent": "a1"}))
    assert is_on_trial(json.dumps({"folder": "agents", "agent": "a1", "trial": "t1"}))

    trial = {"id": "t2", "old": "1", "new": "2", "tries": 1, "trial_s": 60}
    for state in ("trial", "passed", "failed"):
        (tmp_path / "trial.json").write_text(json.dumps({**trial, "state": state}))
        assert is_on_trial("") == (state == "trial")
