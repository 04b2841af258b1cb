"""The lake takes nothing under load, and after a while the log does not answer either: what that does to everybody's
memory. The worker runs all the while, and has the log to read from: it must stop by itself when its buffer is full.

**Delivery**: everything lands once all go on. **Bounds**: that is the question; sizes are of /proc (PSS), and what the
worker says of its buffer.
"""

from __future__ import annotations

import signal
import time
from dataclasses import dataclass, field
from pathlib import Path

from edgewater.limits import MIB
from tests.faults.chain import Chain
from tests.kit.chaos_disk import filled
from tests.kit.services import EmbeddedLog, Services
from tests.kit.wait import DEADLINE_S, until

__all__ = ["BOUNDS_MIB", "LAKE_DISK", "OPTIONS", "Peaks", "family", "stand_still"]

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
        "--step-bytes-max",
        str(2 * MIB),
    ),
}
"""Limits so low that a minute's load is a multiple of them, and sessions that outlast a log that stands still."""

BOUNDS_MIB = {"mqtt": 64, "log": 96, "bridge": 96, "worker": 750, "agent": 48}
"""Peak PSS of each process with its children (a device's: the process of its function too).

The worker's is the sum of 260 for landing with its libraries, 110 for DuckDB's, 256 for a merge (a long run makes files
large enough to need that) and about 100 for the rows on their way out of it, with both at their highest at once."""
_SAMPLE_S = 0.5


@dataclass(slots=True)
class Peaks:
    """The highest PSS seen of each process, in MiB, and the most that a worker had in its buffer, in bytes."""

    mib: dict[str, float] = field(default_factory=dict)
    buffer_bytes: int = 0

    def sample(self, pids: dict[str, int]) -> None:
        """Look at each process and its children."""
        for name, pid in pids.items():
            self.mib[name] = max(self.mib.get(name, 0.0), sum(map(_pss_mib, family(pid))))

    def __str__(self) -> str:
        agents = [size for name, size in self.mib.items() if name not in BOUNDS_MIB]
        rest = ", ".join(f"{name} {size:.0f}" for name, size in self.mib.items() if name in BOUNDS_MIB)
        buffer = f"worker's buffer {self.buffer_bytes / MIB:.1f} of {BUFFER_BYTES_MAX / MIB:g}"
        return f"{rest}, agents {min(agents):.0f} to {max(agents):.0f}; {buffer}"

    def over(self) -> list[str]:
        """Name the processes whose memory is above their bound."""
        return [
            f"{name}: {size:.0f} MiB, at most {BOUNDS_MIB.get(name, BOUNDS_MIB['agent'])} were expected"
            for name, size in self.mib.items()
            if size > BOUNDS_MIB.get(name, BOUNDS_MIB["agent"])
        ]


def family(pid: int) -> list[int]:
    """The process, its children, and theirs."""
    found = [pid]
    for process in found:
        for tasks in Path(f"/proc/{process}/task").glob("*/children"):
            try:
                found += [int(child) for child in tasks.read_text("ascii").split()]
            except FileNotFoundError:
                continue
    return found


def _pss_mib(pid: int) -> float:
    try:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text("ascii").splitlines()
    except (FileNotFoundError, ProcessLookupError):
        return 0.0
    return sum(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024


def stand_still(chain: Chain, services: Services, for_s: float) -> tuple[Peaks, int]:
    """Let the lake refuse all writes for `for_s` under load, and stop the log for the second half of it; the peaks, and
    how many batches waited in the spools at the end of it. AssertionError where the worker's buffer is never full."""
    assert isinstance(services.log, EmbeddedLog), "a log that is one process can be stopped"
    worker, log = chain.products["worker"], services.log.process
    peaks = Peaks()

    def pids() -> dict[str, int]:
        agents = {device: agent.pid for device, agent in chain.agents.items()}
        return {"mqtt": services.mqtt.pid, "log": services.log.pid, "bridge": chain.products["bridge"].pid,
                "worker": worker.pid, **agents}  # fmt: skip

    def look() -> None:
        peaks.sample(pids())
        peaks.buffer_bytes = max(peaks.buffer_bytes, int((worker.status() or {}).get("buffer_bytes", 0)))
        chain.check_agents()
        chain.revive()

    def watch(seconds: float) -> None:
        until_s = time.monotonic() + seconds
        while time.monotonic() < until_s:
            look()
            time.sleep(_SAMPLE_S)

    watch(2.0)
    with filled(chain.lake):
        watch(for_s / 2)
        until(lambda: (look(), peaks.buffer_bytes >= BUFFER_BYTES_MAX)[1], what="a full buffer of the worker's")
        log.signal(signal.SIGSTOP)
        try:
            watch(for_s / 2)
            until(lambda: (look(), chain.waiting_batches() > 100)[1], what="a backlog in the spools")
            waiting, accepted = chain.waiting_batches(), chain.accepted_rows()
        finally:
            log.signal(signal.SIGCONT)

    def durable_rows() -> int:
        return sum(int((agent.status() or {}).get("rows_durable", 0)) for agent in chain.agents.values())

    # The devices keep sending, so on a slow machine the spools never empty. The rows that waited do get through.
    until(lambda: (peaks.sample(pids()), chain.revive(), durable_rows() >= accepted)[2], 4 * DEADLINE_S, "the backlog")
    return peaks, waiting
