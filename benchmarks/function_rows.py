"""Measure what a row costs in a function's process, and how late an immediate reader gets it.

    python benchmarks/function_rows.py [--rounds 9] [--seconds 20]

The cost is the CPU time of collecting and encoding a row, as a ratio to a row of plain floats. The kinds run in turns,
and the fastest round of each counts.

The delay is the time from a function's return to the call of its reader, in a real agent. That agent has the intervals
of `agent install`, no broker, and a spool that another function has filled.
"""

import argparse
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from edge_agent.functions.rows.function_collector import FunctionCollector
from edgewater.status.status_file import read_status

_ROWS = 20_000
_CONTROL = """\
import os, time
from pathlib import Path
from edgewater import every, on_stream

@every(0.02, stream="pictures")
def camera():
    return {"jpeg": os.urandom(100_000)}

@every(0.05, stream="levels")
def level():
    return {"returned_s": time.monotonic(), "noise": os.urandom(50_000)}

@on_stream("levels", immediate=True)
def valve(rows):
    with Path(__file__).with_name("delays").open("a") as file:
        file.writelines(f"{time.monotonic() - row['returned_s']}\\n" for row in rows)
    return len(rows)
"""


def build_results() -> dict[str, dict[str, list[object]]]:
    """Return, for each stream, the result of one call for each kind of row. The first kind is the plain one."""
    now_s = time.time()
    times: dict[str, object] = {"float seconds": now_s, "microseconds": int(now_s * 1e6), "datetime": datetime.now(UTC)}
    values: dict[str, object] = {"numpy float64": np.float64(1.5), "numpy float32": np.float32(1.5)}
    values["numpy int64"] = np.int64(3)
    readings: dict[str, object] = {"plain": ("level", 1.5)}
    readings |= {f"ts in {kind}": (ts, "level", 1.5) for kind, ts in times.items()}
    readings |= {kind: ("level", value) for kind, value in values.items()}
    columns: dict[str, object] = {"plain": {"level": 1.5}}
    columns |= {f"ts in {kind}": {"ts": ts, "level": 1.5} for kind, ts in times.items()}
    columns |= {kind: {"level": value} for kind, value in values.items()}
    return {
        stream: {kind: [row] * _ROWS for kind, row in rows.items()}
        for stream, rows in (("readings", readings), ("events", columns))
    }


def measure_row_us(stream: str, result: list[object]) -> float:
    """Return the CPU microseconds for each row of one call."""
    collector = FunctionCollector("level", stream, 1000)
    started_s = time.process_time()
    batches = [*collector.add(result, time.time_ns() // 1000), *collector.flush()]
    took_s = time.process_time() - started_s
    assert sum(batch.rows for batch in batches) == len(result)
    assert not collector.notes.dropped_count
    return 1e6 * took_s / len(result)


def print_costs(rounds: int) -> None:
    """Print the cost of each kind of row."""
    for stream, results in build_results().items():
        timings = [{kind: measure_row_us(stream, result) for kind, result in results.items()} for _ in range(rounds)]
        fastest = {kind: min(timing[kind] for timing in timings) for kind in results}
        for kind, row_us in fastest.items():
            print(f"{stream:<10}{kind:<22}{row_us:>6.2f} us{row_us / fastest['plain']:>6.2f}")


def read_delays(folder: Path) -> list[float]:
    """Return the delays that the reader has written so far, in milliseconds."""
    return [1000 * float(line) for line in (folder / "delays").read_text().split("\n")[:-1]]


def print_delays(folder: Path, seconds: float) -> None:
    """Print the delays of an immediate reader, from when its producer begins to lose rows at the full spool."""
    (folder / "control.py").write_text(_CONTROL)
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        command = [
            sys.executable, "-m", "edgewater", "agent", "run", "control.py", "--device", "bench", "--dir", "spool",
            "--run-dir", "run", "--mqtt", f"mqtt://127.0.0.1:{refusing.getsockname()[1]}", "--spool-bytes-max",
            str(8 << 20), "--flush-interval-s", "10", "--spool-commit-interval-s", "10",
        ]  # fmt: skip
        with subprocess.Popen(command, cwd=folder, stderr=subprocess.DEVNULL) as agent:
            try:
                end_s = time.monotonic() + 120
                while not (read_status(folder / "run", "agent-bench") or {}).get("function_rows_lost"):
                    assert time.monotonic() < end_s, "the spool did not fill"
                    time.sleep(0.2)
                filling = read_delays(folder)
                time.sleep(seconds)
                full = read_delays(folder)[len(filling) :]
            finally:
                agent.kill()
    for label, delays in (("while the spool fills", filling), ("with a full spool", full)):
        print(f"{label}: {len(delays)} rows, median {statistics.median(delays):.1f} ms, longest {max(delays):.1f} ms")


def main() -> int:
    """Print both measurements."""
    parser = argparse.ArgumentParser(description="the cost of a row, and the delay of an immediate reader")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=20.0)
    arguments = parser.parse_args()
    print_costs(arguments.rounds)
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        print_delays(Path(name), arguments.seconds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
