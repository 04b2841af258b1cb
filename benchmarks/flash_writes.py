"""Measure the spool's daily flash writes and syncs at 10 readings per second, on several links and beside a release.

    python benchmarks/flash_writes.py [--quick] [--release COMMIT]

The real sender and spool run for two simulated hours, so the write-ahead log is checkpointed as in real use. As root,
the spool is on a 64 MiB ext4 loop device whose counters include the journal. Otherwise the process's write counter is
used, which excludes the journal. The recent file is in memory, as on an installed device. Every accepted row is checked
to be in the spool or acknowledged. The bytes sent are those of the batches, without MQTT and TCP.

No SD card was measured. Inside a card, a small write sometimes costs a whole erase block.
"""

import argparse
import contextlib
import json
import math
import os
import random
import subprocess
import sys
import tempfile
from array import array
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))  # A release on PYTHONPATH comes first.

from benchmarks.support.measure import print_table
from edge_agent.functions.rows.readings_collector import encode_readings_batch
from edge_agent.spool.recent_file import RecentFile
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
IMAGE_BYTES = 64 * 1024 * 1024
SIMULATED_S = 7200
_TICK_S = 0.25
_SECTOR_BYTES = 512
_NONCE = b"noncenon"


@dataclass(frozen=True, slots=True)
class Profile:
    """An agent's intervals, and the time after which a bridge acknowledges a batch, which is None while offline."""

    label: str
    flush_interval_s: float
    commit_interval_s: float
    answer_s: float | None = _TICK_S
    send_interval_s: float = 0.0


_INSTALLED_FLUSH_S = 1.0
PROFILES = (
    Profile("installed, online", _INSTALLED_FLUSH_S, 10.0),
    Profile("installed, offline", _INSTALLED_FLUSH_S, 10.0, answer_s=None),
    Profile("installed, acknowledgements take 12 s", _INSTALLED_FLUSH_S, 10.0, answer_s=12.0),
    Profile("installed, `send_interval_s = 10`", _INSTALLED_FLUSH_S, 10.0, send_interval_s=10.0),
    Profile("installed, `send_interval_s = 300`", _INSTALLED_FLUSH_S, 10.0, send_interval_s=300.0),
    Profile("the defaults of `agent run`, online", 0.2, 1.0),
)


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
    """An agent's sender with a spool in `folder`, and with functions and a bridge in simulated time."""

    def __init__(self, folder: Path, run_folder: Path, profile: Profile) -> None:
        self.clock = ManualClock()
        self.accepted_rows = 0
        self.sent_bytes = 0
        self._profile = profile
        self._answers: deque[tuple[float, tuple[int, int] | None]] = deque()
        """When the bridge answers, and with which epoch and seq."""
        self._acknowledged: dict[int, int] = {}

        interval_s = profile.send_interval_s or profile.flush_interval_s
        handover_s = min(profile.flush_interval_s, 1.0)
        self._wait_s = interval_s - handover_s
        self._batch_rows = max(1, round(READINGS_PER_S / FUNCTIONS * handover_s))
        self._batch_interval_s = self._batch_rows * FUNCTIONS / READINGS_PER_S
        self._due_at_s = [self._batch_interval_s * (number + 1) / FUNCTIONS for number in range(FUNCTIONS)]
        self._start_s = self.clock.monotonic_s()

        generator = random.Random(1)
        self._temperatures = random.Random(2)
        self.settings = SpoolSettings(reserve=True)
        self.spool = Spool(folder, "flash", self.settings, self.clock, random_32=lambda: generator.getrandbits(32))
        self.sender = Sender(
            self.spool, SendWindow(SendWindowSettings(), generator, lambda: _NONCE),
            ReconnectPolicy(parse_endpoints("mqtt://a"), "random", generator),
            connect=lambda url, _deliver: FakeConnection(url, self._carry), clock=self.clock, answer=self._on_answer,
            commit_interval_s=profile.commit_interval_s, send_interval_s=profile.send_interval_s,
            recent=RecentFile(run_folder / "recent", "flash"),
        )  # fmt: skip

    def _carry(self, topic: str, payload: bytes) -> None:
        assert self._profile.answer_s is not None
        at_s = self.clock.monotonic_s() + self._profile.answer_s
        if topic == topics.batch_topic("flash"):
            header, _ = decode_header(payload)
            self.sent_bytes += len(payload)
            self._answers.append((at_s, (header.epoch, header.seq_last)))
        elif topic == topics.hello_topic("flash"):
            self._answers.append((at_s, None))

    def _on_answer(self, rows: int, refused: str) -> None:
        assert not refused
        self.accepted_rows += rows

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / _TICK_S)):
            self.clock.advance(_TICK_S)
            self.sender.run_once([*self._collect_batches(), *self._collect_events()])

    def _collect_events(self) -> Iterator[Connected | MessageReceived]:
        connection = self.sender.failover.connection
        if connection is None or self._profile.answer_s is None:
            return
        if not self.sender.status.connected_url:
            yield Connected(connection)

        while self._answers and self._answers[0][0] <= self.clock.monotonic_s():
            _, position = self._answers.popleft()
            if position is not None:
                epoch, seq = position
                self._acknowledged[epoch] = max(seq, self._acknowledged.get(epoch, 0))
            answer = acknowledgements.make_acknowledgement(_NONCE, tuple(self._acknowledged.items()), 0)
            yield MessageReceived(connection, acknowledgements.encode(answer))

    def _collect_batches(self) -> Iterator[SubmittedBatch]:
        rows = self._batch_rows
        for number, due_at_s in enumerate(self._due_at_s):
            if self.clock.monotonic_s() < self._start_s + due_at_s:
                continue
            self._due_at_s[number] += self._batch_interval_s

            ts = array("q", (self.clock.time_us() - 500_000 * age for age in reversed(range(rows))))
            values = array("d", (round(self._temperatures.gauss(20, 0.3), 2) for _ in range(rows)))
            encoded = encode_readings_batch(ts, ("temperature",), array("B", bytes(rows)), values)
            batch = NewBatch(encoded.stream, rows, encoded.body, f"function_{number}")
            yield SubmittedBatch(rows, batch, self._wait_s)

    def close(self) -> None:
        """Stop, and assert that each accepted row is in the spool or acknowledged."""
        self.sender.intake.close()
        counts = self.spool.counts
        assert counts.accepted_rows == self.accepted_rows
        assert counts.accepted_batches == counts.trimmed_batches + self.spool.batches
        self.spool.close()


def measure(profile: Profile, seconds: float) -> list[float]:
    """Return the MB written, the flushes and the MB sent in a day, and the days until an offline spool is full."""
    with (
        tempfile.TemporaryDirectory(prefix="edgewater-flash-") as name,
        tempfile.TemporaryDirectory(prefix="edgewater-flash-", dir="/dev/shm") as run_folder,
        disk(Path(name)) as (folder, read_written),
    ):
        device = Device(folder / "spool", Path(run_folder), profile)
        device.run(2 * max(profile.send_interval_s, 30))
        before, sent_before, spooled_before = read_written(), device.sent_bytes, device.spool.bytes
        device.run(seconds)
        after, sent_bytes = read_written(), device.sent_bytes - sent_before
        spooled_bytes = device.spool.bytes - spooled_before
        device.close()

    days = seconds / 86_400
    days_until_full = device.settings.bytes_max / spooled_bytes * days if profile.answer_s is None else math.nan
    written_mb = (after.bytes - before.bytes) / 1e6
    return [written_mb / days, (after.flushes - before.flushes) / days, sent_bytes / 1e6 / days, days_until_full]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="two simulated minutes, to see that it works")
    parser.add_argument("--release", help="the commit with which this code is compared; by default the latest release")
    parser.add_argument("--json", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()

    figures = [measure(profile, 120 if arguments.quick else SIMULATED_S) for profile in PROFILES]
    if arguments.json:
        print(json.dumps(figures))
        return 0

    # The release runs this script too, and lacks the server's modules that this import needs.
    from tests.support.services.released_wheels import LATEST_RELEASE, unpacked_release

    release = arguments.release or LATEST_RELEASE
    command = [sys.executable, __file__, "--json", *sys.argv[1:]]
    output = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(unpacked_release(release))})
    released_figures = json.loads(output.splitlines()[-1])
    rows = []
    for profile, current, released in zip(PROFILES, figures, released_figures, strict=True):
        rows += [[profile.label, "this code", *current], ["", release, *released]]
    print_table(["", "version", "MB a day written", "flushes a day", "MB a day sent", "days in the spool"], rows)
    print("every batch accepted is in the spool or durable")
    return 0


if __name__ == "__main__":
    sys.exit(main())
