"""Kill a process with SIGKILL while it repairs a corrupt spool. The next reader must reach the same result."""

import contextlib
import signal
import sqlite3
import subprocess
from pathlib import Path

from edge_agent.spool_file import FILE_NAME
from tests.support.data.spooled import append_batches, batch, open_spool
from tests.support.forked import run
from tests.support.mistakes import environment_for
from tests.support.processes import python_module

POINTS = ("agent.skip.before_commit", "agent.skip.after_commit", "agent.mend.before_commit", "agent.mend.after_commit")
BATCHES = 9


def _read(directory: Path, crash: str = "") -> subprocess.CompletedProcess[str]:
    """Read the spool in a new process, which kills itself at the crash point `crash`."""
    environment = environment_for({"EDGEWATER_CRASH_POINT": crash})
    command = python_module("tests.support.faults.spool_reader", directory)
    return run(command, env=environment)


def test_spool_repair_gives_the_same_result_after_a_kill(disks: Path) -> None:
    """Seq 3 has corrupt bytes and is reported once. Seq 6 wrongly claims to cover later batches and is corrected. All
    other batches survive each kill.
    """
    spool = open_spool(disks)
    append_batches(spool, *(batch(float(number)) for number in range(1, BATCHES + 1)))
    spool.close()
    with contextlib.closing(sqlite3.connect(disks / FILE_NAME)) as database, database:
        database.execute("UPDATE messages SET message = zeroblob(length(message)) WHERE seq_first = 3")
        database.execute("UPDATE messages SET seq_last = 8 WHERE seq_first = 6")
    for point in POINTS:
        died = _read(disks, point)
        assert died.returncode == -signal.SIGKILL, f"{point}: {died.stdout}{died.stderr}"
    expected = [f"{seq} {seq} {'DAMAGED' if seq == 3 else float(seq)}" for seq in range(1, BATCHES + 1)]
    for _ in range(2):
        result = _read(disks)
        assert result.stdout.splitlines() == expected, result.stderr
