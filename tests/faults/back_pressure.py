"""Measure the memory of each process while the lake refuses writes and the log is paused.

The worker keeps running and can read the log at first, so it must stop reading by itself when its buffer is full.
Memory is PSS from /proc. The buffer size comes from the worker's status file.
"""

import signal
import time
from dataclasses import dataclass, field
from pathlib import Path

from edgewater.limits import MIB
from tests.faults.chain import Chain
from tests.support.faults.chaos_disk import full_disk
from tests.support.services.servers import EmbeddedLog, Services
from tests.support.wait import DEADLINE_S, until

LAKE_DISK = "96m"
UNACKED_BYTES_MAX = MIB
BUFFER_BYTES_MAX = 8 * MIB
OPTIONS = {
    "agent": ("--unacked-bytes-max", str(UNACKED_BYTES_MAX), "--drain-timeout-s", "300", "--compress", "false"),
    "bridge": ("--in-flight-bytes-max", str(4 * MIB), "--session-timeout-s", "30", "--delivery-timeout-s", "120"),
    "worker": (
        "--session-timeout-s",
        "10",
        "--buffer-bytes-max",
        str(BUFFER_BYTES_MAX),
        "--transaction-bytes-max",
        str(2 * MIB),
    ),
}
"""Limits that one minute of load exceeds several times, and session timeouts that outlast the pause of the log."""

BOUNDS_MIB = {"mqtt": 64, "log": 96, "bridge": 96, "worker": 750, "agent": 48}
"""The allowed peak PSS of each process, including its children.

The worker's bound adds up 260 MiB for writing rows, 110 for DuckDB, 256 for a compaction (long runs make files that
large) and about 100 for the compaction's output rows.
"""
_SAMPLE_S = 0.5


@dataclass(slots=True)
class Peaks:
    """The highest PSS seen of each process, in MiB, and the most that a worker had in its buffer, in bytes."""

    mib: dict[str, float] = field(default_factory=dict)
    buffer_bytes: int = 0

    def sample(self, pids: dict[str, int]) -> None:
        """Update the peak of each process, including its children."""
        for name, pid in pids.items():
            self.mib[name] = max(self.mib.get(name, 0.0), sum(map(_pss_mib, list_process_tree(pid))))

    def __str__(self) -> str:
        agents = [size for name, size in self.mib.items() if name not in BOUNDS_MIB]
        services = ", ".join(f"{name} {size:.0f}" for name, size in self.mib.items() if name in BOUNDS_MIB)
        buffer = f"worker's buffer {self.buffer_bytes / MIB:.1f} of {BUFFER_BYTES_MAX / MIB:g}"
        return f"{services}, agents {min(agents):.0f} to {max(agents):.0f}; {buffer}"

    def list_over_bound(self) -> list[str]:
        """Name the processes whose memory is above their bound."""
        return [
            f"{name}: {size:.0f} MiB, at most {BOUNDS_MIB.get(name, BOUNDS_MIB['agent'])} were expected"
            for name, size in self.mib.items()
            if size > BOUNDS_MIB.get(name, BOUNDS_MIB["agent"])
        ]


def list_process_tree(pid: int) -> list[int]:
    """Return the ids of the process and all its descendants."""
    pids = [pid]
    for process in pids:
        for tasks in Path(f"/proc/{process}/task").glob("*/children"):
            try:
                pids += [int(child) for child in tasks.read_text("ascii").split()]
            except FileNotFoundError:
                continue
    return pids


def _pss_mib(pid: int) -> float:
    try:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text("ascii").splitlines()
    except FileNotFoundError, ProcessLookupError:
        return 0.0
    return sum(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024


def stall_lake_and_log(chain: Chain, services: Services, for_s: float) -> tuple[Peaks, int]:
    """Fill the lake's disk for `for_s` seconds, and pause the log for the second half of that time.

    Return the peaks and the number of batches waiting in the spools at the end. Raise AssertionError if the worker's
    buffer never fills.
    """
    assert isinstance(services.log, EmbeddedLog), "only the embedded log can be paused with one signal"
    worker, log = chain.products["worker"], services.log.process
    peaks = Peaks()

    def pids() -> dict[str, int]:
        agents = {device: agent.pid for device, agent in chain.agents.items()}
        return {
            "mqtt": services.mqtt.pid,
            "log": services.log.pid,
            "bridge": chain.products["bridge"].pid,
            "worker": worker.pid,
            **agents,
        }

    def sample() -> None:
        peaks.sample(pids())
        peaks.buffer_bytes = max(peaks.buffer_bytes, int((worker.status() or {}).get("buffer_bytes", 0)))
        chain.check_agents()
        chain.revive()

    def watch(seconds: float) -> None:
        until_s = time.monotonic() + seconds
        while time.monotonic() < until_s:
            sample()
            time.sleep(_SAMPLE_S)

    watch(2.0)
    with full_disk(chain.lake):
        watch(for_s / 2)
        until(lambda: (sample(), peaks.buffer_bytes >= BUFFER_BYTES_MAX)[1], what="the worker's buffer to fill")
        log.signal(signal.SIGSTOP)
        try:
            watch(for_s / 2)
            until(lambda: (sample(), chain.waiting_batches() > 100)[1], what="a backlog in the spools")
            waiting, accepted = chain.waiting_batches(), chain.accepted_rows()
        finally:
            log.signal(signal.SIGCONT)

    def durable_rows() -> int:
        return sum(int((agent.status() or {}).get("rows_durable", 0)) for agent in chain.agents.values())

    # The devices keep sending, so on a slow machine the spools never empty. The rows that waited do get through.
    until(lambda: (peaks.sample(pids()), chain.revive(), durable_rows() >= accepted)[2], 4 * DEADLINE_S, "the backlog")
    return peaks, waiting
