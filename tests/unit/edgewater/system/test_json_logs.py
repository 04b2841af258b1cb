"""The JSON log of a process."""

import subprocess
import sys
from pathlib import Path

from tests.support.services.probes import parse_json_log
from tests.support.wait import DEADLINE_S

PROGRAM = r"""
import logging, subprocess, sys, threading, warnings
from edgewater.system.json_logs import log_as_json, open_relay

log_as_json("bridge")
logging.getLogger("kafka.conn").warning("two\nlines \x1b[2J %s", "\udcff")
logging.getLogger("kafka.conn").debug("hidden")
warnings.warn("old")
print("a", "banner\nof two lines")
print("edgewater: it failed", file=sys.stderr)
thread = threading.Thread(target=lambda: {}["key"], name="poller")
thread.start()
thread.join()
subprocess.run(["printf", "from a child"], stdout=open_relay())
print("no newline", end="")
1 / 0
"""


def test_records_warnings_prints_and_uncaught_exceptions_are_one_object_each() -> None:
    result = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr.replace("\n", "").isprintable()
    entries = parse_json_log(result.stderr)
    assert {entry["service"] for entry in entries} == {"bridge"}
    assert [(entry["level"], entry["logger"], entry["message"].strip()) for entry in entries] == [
        ("WARNING", "kafka.conn", "two\nlines \x1b[2J \udcff"),
        ("WARNING", "py.warnings", "<string>:8: UserWarning: old"),
        ("INFO", "stdout", "a banner\nof two lines"),
        ("ERROR", "stderr", "edgewater: it failed"),
        ("ERROR", "edgewater", "uncaught exception in thread poller"),
        ("ERROR", "edgewater", "uncaught exception in the main thread"),
        ("INFO", "stdout", "from a child"),
        ("INFO", "stdout", "no newline"),
    ]
    assert entries[4]["exception"].endswith("KeyError: 'key'")
    assert entries[5]["exception"].startswith("Traceback (most recent call last):")


def test_a_log_that_cannot_be_written_does_not_stop_the_process(tmp_path: Path) -> None:
    program = PROGRAM.replace("1 / 0", "open('reached', 'w').close()")
    with Path("/dev/full").open("wb") as full:
        subprocess.run([sys.executable, "-c", program], stderr=full, cwd=tmp_path, timeout=DEADLINE_S, check=False)
    assert (tmp_path / "reached").exists()
