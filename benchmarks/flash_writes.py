"""Measure the spool's daily flash writes and syncs at 10 readings per second, for several settings.

    python benchmarks/flash_writes.py [--quick]

The real sender and spool run in simulated time with a bridge that replies after 50 ms, so the write-ahead log is
checkpointed as often as in real use. As root, the spool is on a 64 MiB ext4 loop device whose counters include the
journal. Otherwise the process's write counter is used, which excludes the journal. Every accepted batch is checked to
be in the spool or acknowledged.

No SD card was measured. Inside a card, a small write sometimes costs a whole erase block.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import subprocess
import sys
import tempfile
from array import array
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import row
from edge_agent.functions.rows.readings_collector import encode_readings_batch
from edge_agent.spool.spool import NewBatch, Spool, SpoolSettings
from edge_agent.uplink.mqtt_connection import Connected, MessageReceived
from edge_agent.uplink.reconnect import ReconnectPolicy
from edge_agent.uplink.send_window import SendWindow, SendWindowSettings
from edge_agent.uplink.sender import Sender
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.protocol import acknowledgements, topics
from edgewater.protocol.load_balancing import parse_endpoints
from edgewater.protocol.wire import decode_header
from edgewater.system.clock import ManualClock
from tests.support.fakes.fake_connection import FakeConnection

FUNCTIONS = 5
READINGS_PER_S = 10
ANSWER_S = 0.05
IMAGE_BYTES = 64 * 1024 * 1024
COMMITS = 1000
"""Of each function and profile: enough for the write-ahead log to be copied back several times."""
_SECTOR_BYTES = 512
_NONCE = b"noncenon"


@dataclass(frozen=True, slots=True)
class Profile:
    """Settings of the agent that matter here."""

    flush_interval_s: float
    commit_interval_s: float


PROFILES = (Profile(0.2, 0.0), Profile(0.2, 1.0), Profile(1.0, 1.0), Profile(10.0, 10.0), Profile(60.0, 60.0))
"""The second is the default, the fourth what `edgewater agent install` writes."""


@dataclass(frozen=True, slots=True)
class Written:
    """Counters of a disk: bytes written, and flushes of its cache."""

    bytes: int
    flushes: int


@contextlib.contextmanager
def disk(folder: Path, image_bytes: int = IMAGE_BYTES) -> Iterator[tuple[Path, Callable[[], Written]]]:
    """A folder to write in, and what has been written there."""
    mounted = folder / "flash"
    mounted.mkdir()
    name = _loop_device(folder / "image", image_bytes) if os.geteuid() == 0 else ""
    if not name:
        print("counted without the file system's journal: a file system of its own needs root, and a loop device")
        yield mounted, _of_this_process
        return
    try:
        subprocess.run(["mount", "-o", "noatime", name, mounted], check=True)
        try:
            yield mounted, lambda: _of_the_device(Path(name).name, mounted)
        finally:
            subprocess.run(["umount", mounted], check=True)
    finally:
        subprocess.run(["losetup", "--detach", name], check=True)


def _loop_device(image: Path, size: int) -> str:
    """One with an empty ext4 in `image`; nothing where the machine, as most containers, does not permit it."""
    with image.open("wb") as file:
        file.truncate(size)
    subprocess.run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image], check=True)
    device = subprocess.run(["losetup", "--find", "--show", image], check=False, capture_output=True, text=True)
    return device.stdout.strip()


def _of_this_process() -> Written:
    fields = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return Written(int(fields["write_bytes"]), 0)


def _of_the_device(name: str, mounted: Path) -> Written:
    subprocess.run(["sync", "--file-system", mounted], check=True)
    fields = Path(f"/sys/class/block/{name}/stat").read_text().split()
    return Written(int(fields[6]) * _SECTOR_BYTES, int(fields[15]))


class Device:
    """An agent's sender over a spool in `folder`, with functions and a bridge in simulated time."""

    def __init__(self, folder: Path, profile: Profile) -> None:
        self.clock = ManualClock()
        self.accepted = 0
        self._profile = profile
        self._acknowledged = (0, 0)
        self._answer_at_s: float | None = None
        generator = random.Random(1)
        settings = SpoolSettings(reserve=True)
        self.spool = Spool(folder, "flash", settings, self.clock, random_32=lambda: generator.getrandbits(32))
        self._sender = Sender(
            self.spool, SendWindow(SendWindowSettings(), generator, lambda: _NONCE),
            ReconnectPolicy(parse_endpoints("mqtt://a"), "random", generator),
            connect=lambda url, _deliver: FakeConnection(url, self._carry), clock=self.clock, answer=self._answered,
            commit_interval_s=profile.commit_interval_s,
        )  # fmt: skip
        self._sender.run_once([])
        self._connection = self._sender.failover.connection
        assert self._connection is not None
        self._sender.run_once([Connected(self._connection)])
        self._sender.run_once([self._received()])

    def _received(self) -> MessageReceived:
        marks = (self._acknowledged,) if self._acknowledged[0] else ()
        assert self._connection is not None
        return MessageReceived(
            self._connection, acknowledgements.encode(acknowledgements.make_acknowledgement(_NONCE, marks, 0))
        )

    def _carry(self, topic: str, payload: bytes) -> None:
        if topic == topics.batch_topic("flash"):
            header, _ = decode_header(payload)
            self._acknowledged = (header.epoch, header.seq_last)
            if self._answer_at_s is None:
                self._answer_at_s = self.clock.monotonic_s() + ANSWER_S

    def _answered(self, _token: object, refused: str) -> None:
        assert not refused
        self.accepted += 1

    def run(self, seconds: float) -> int:
        """So many simulated seconds; the readings made."""
        interval_s = self._profile.flush_interval_s
        rows = max(1, round(READINGS_PER_S / FUNCTIONS * interval_s))
        every_s = rows * FUNCTIONS / READINGS_PER_S
        due = {number: every_s * number / FUNCTIONS for number in range(FUNCTIONS)}
        made = 0
        start_s = self.clock.monotonic_s()
        while self.clock.monotonic_s() - start_s < seconds:
            self.clock.advance(0.05)
            now_s = self.clock.monotonic_s() - start_s
            things: list[SubmittedBatch | MessageReceived] = []
            for number in [number for number, at_s in due.items() if at_s <= now_s]:
                due[number] += every_s
                things.append(SubmittedBatch(None, self._batch(f"function_{number}", rows)))
                made += rows
            if self._answer_at_s is not None and self.clock.monotonic_s() >= self._answer_at_s:
                self._answer_at_s = None
                things.append(self._received())
            self._sender.run_once(things)
        return made

    def _batch(self, function: str, rows: int) -> NewBatch:
        ts = array("q", (self.clock.time_us() + 500_000 * n for n in range(rows)))
        batch = encode_readings_batch(
            ts, ("temperature",), array("B", bytes(rows)), array("d", (20 + n / 7 for n in range(rows)))
        )
        return NewBatch(batch.stream, rows, batch.body, function)


def measure(profile: Profile, commits: int) -> tuple[float, float]:
    """(MB a day, flushes a day) of a profile. AssertionError when a batch is neither held nor durable."""
    seconds = commits * max(profile.flush_interval_s, FUNCTIONS / READINGS_PER_S)
    with tempfile.TemporaryDirectory(prefix="edgewater-flash-") as name, disk(Path(name)) as (folder, written):
        device = Device(folder / "spool", profile)
        device.run(2 * profile.flush_interval_s)
        before = written()
        device.run(seconds)
        after = written()
        counts = device.spool.counts
        assert counts.accepted_batches == device.accepted == counts.trimmed_batches + device.spool.batches
        device.spool.close()
    days = seconds / 86_400
    return (after.bytes - before.bytes) / 1e6 / days, (after.flushes - before.flushes) / days


def main() -> int:
    """A row for each profile."""
    parser = argparse.ArgumentParser(description="what the spool writes to flash in a day")
    parser.add_argument("--quick", action="store_true", help="some commits of each: shows that it runs")
    arguments = parser.parse_args()
    commits = COMMITS // 50 if arguments.quick else COMMITS
    print(f"{READINGS_PER_S} readings/s of {FUNCTIONS} functions, {commits} batches of each simulated")
    print(row("flush_interval_s", "spool_commit_interval_s", "MB a day", "flushes of the disk a day"))
    print("|---|---|---|---|")
    for profile in PROFILES:
        print(row(profile.flush_interval_s, profile.commit_interval_s, *measure(profile, commits)), flush=True)
    print("every batch accepted is in the spool or durable")
    return 0


if __name__ == "__main__":
    sys.exit(main())
