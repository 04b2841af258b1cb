"""Run a file replay into real spools without a network, and simulate kills at chosen commits.

`SimulatedKill` is raised before or after a commit, which leaves the spools as SIGKILL would. The tests in
tests/e2e kill real processes.
"""

import itertools
from array import array
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from edge_agent.file_import.device_senders import DeviceSenderPool
from edge_agent.file_import.replay.replay_run import Replay, ReplayOptions, ReplayResult
from edge_agent.settings import AgentSettings
from edge_agent.spool.inspection import find_spool_folders
from edge_agent.spool.spool import Spool, SpoolPosition, read_ledger
from edge_agent.uplink.sender import Sender
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.protocol import wire
from edgewater.system.clock import ManualClock

Reading = tuple[str, int, str, float]
"""A reading as a tuple of device, Unix time in microseconds, name and value."""


class SimulatedKill(BaseException):
    """Raised to simulate SIGKILL."""


class _DirectSender:
    """A sender that appends each batch to its spool at once and treats it as durable in the log."""

    def __init__(self, spool: Spool, pool: DirectSenderPool) -> None:
        self.spool = spool
        self.failure = None
        self.idle = True
        self.delivery = SimpleNamespace(progress_count=0)
        self.status = SimpleNamespace(session_answered=True, connected_url="mqtt://here", last_error="")
        self._pool = pool

    def start(self) -> None:
        """Treat all batches in the spool as durable in the log."""
        for session in self.spool.list_sessions():
            self.spool.trim(session.epoch, session.last_seq)

    def stop(self) -> None:
        """Close the spool, as the sender's thread does."""
        self.spool.close()

    def submit(self, submitted: SubmittedBatch) -> None:
        """Append the batch and report success, unless the simulated kill is due."""
        self._pool.submitted_batches += 1
        if self._pool.submitted_batches == self._pool.die_at and not self._pool.die_after:
            raise SimulatedKill
        (answer,) = self.spool.append([submitted.batch])
        assert isinstance(answer, SpoolPosition), answer
        if self._pool.submitted_batches == self._pool.die_at:
            raise SimulatedKill
        self.start()
        self._pool._on_submit_result(submitted.token, "")


class DirectSenderPool(DeviceSenderPool):
    """A pool of senders that need no network.

    `SimulatedKill` is raised at batch number `die_at` (0 means never): before its commit,
    or after it if `die_after` is true.
    """

    submitted_batches = 0
    die_at = 0
    die_after = False

    def create_sender(self, spool: Spool) -> Sender:
        """Return a sender that accepts every batch at once."""
        return cast("Sender", _DirectSender(spool, self))


class Site:
    """A folder of spools and a file to replay into it."""

    def __init__(self, directory: Path, name: str = "data.csv", **options: Any) -> None:
        self.file = directory / name
        self.state = directory / "state"
        self.options: dict[str, Any] = {"device": "home", "time": "t", **options}
        self.clock = ManualClock()

    def run(self, die_at: int = 0, die_after: bool = False, **options: Any) -> ReplayResult:
        """Run one replay, which like a new process shares only files with earlier runs."""
        settings = AgentSettings(ledger=True)
        pool = DirectSenderPool(self.state, settings, 30.0, self.clock)
        pool.die_at, pool.die_after = die_at, die_after
        chosen = ReplayOptions(file=str(self.file), directory=self.state, **{**self.options, **options})
        # Epochs are derived from the clock, so each run must start later than the one before.
        self.clock.advance(1.0)
        return Replay(chosen, settings, self.clock, pool).run()

    def ledger(self) -> list[bytes]:
        """Return all batches that the spools accepted, in order for each device."""
        return [message for folder in find_spool_folders(self.state) for message in read_ledger(folder)]

    def readings(self) -> list[Reading]:
        """Return all readings that the spools accepted, in order for each device."""
        return [reading for message in self.ledger() for reading in readings_of(message)]

    def letters(self) -> list[tuple[str, str, str, str]]:
        """Return the accepted dead letters as tuples of device, payload, reason and place."""
        letters = []
        for message in self.ledger():
            header, columns = columns_of(message)
            if header.stream == "dead_letters":
                texts = [_texts(columns[name]) for name in ("payload", "reason", "place")]
                letters += [(header.device, *fields) for fields in zip(*texts, strict=True)]
        return letters


def columns_of(message: bytes) -> tuple[wire.Header, dict[str, Any]]:
    """Decode a batch, and return its header and its columns by name."""
    header, body = wire.decode_header(message)
    return header, {column.name: column for column in wire.decode_columns(header, body)}


def _texts(column: Any) -> list[str]:
    if column.type == "dictionary":
        codes = array({1: "B", 2: "h", 4: "i"}[column.width], column.buffers[0])
        return [column.names[code] for code in codes]
    ends = memoryview(column.buffers[0]).cast("i").tolist()
    return [column.buffers[1][start:end].decode() for start, end in itertools.pairwise(ends)]


def readings_of(message: bytes) -> Iterator[Reading]:
    """Yield the readings in a batch, or nothing if the batch belongs to another stream."""
    header, columns = columns_of(message)
    if header.stream == "readings":
        times = memoryview(columns["ts"].buffers[0]).cast("q")
        values = memoryview(columns["value"].buffers[0]).cast("d")
        for ts_us, name, value in zip(times, _texts(columns["name"]), values, strict=True):
            yield header.device, ts_us, name, value
