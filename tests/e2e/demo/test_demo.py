"""Test `edgewater demo`: its exit status, its output, repeated runs and interruption."""

import os
import random
import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.forked import ForkedProcess
from tests.support.ports import free_port
from tests.support.processes import edgewater
from tests.support.wait import DEADLINE_S, until


def _processes_of(directory: Path) -> list[str]:
    """Return the command lines of running processes that mention the directory."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and int(entry.name) != os.getpid():
            try:
                command = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
            except FileNotFoundError, ProcessLookupError:
                continue
            if str(directory) in command:
                found.append(command)
    return found


def _demo(directory: Path, seconds: str = "5") -> list[str]:
    return edgewater("demo", "--dir", directory, "--seconds", seconds)


@pytest.mark.extended
def test_demo_verifies_exactly_once_delivery_twice_in_the_same_directory(tmp_path: Path) -> None:
    """The processes are executed instead of forked, so each must import everything that it needs."""
    for _ in range(2):
        done = subprocess.run(_demo(tmp_path / "d"), capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert "each of them is in the lake exactly once" in done.stdout
        assert f"The lake is in {tmp_path / 'd' / 'lake'}" in done.stdout
        assert "\x1b" not in done.stdout
        assert _processes_of(tmp_path) == []
    query = edgewater("lake", "query", "--dir", tmp_path / "d" / "lake", "SELECT count(*) > 0 AS some FROM readings_1m")
    answer = subprocess.run(query, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert answer.returncode == 0, answer.stderr
    assert "true" in answer.stdout.lower()


@pytest.mark.extended
def test_demo_exits_130_and_leaves_no_process_when_interrupted_during_startup(tmp_path: Path, seed: int) -> None:
    generator = random.Random(seed)
    for number, status in enumerate(["mqtt", "bridge", generator.choice(["log", "worker"]), "agent-"]):
        directory = tmp_path / f"d{number}"
        output = tmp_path / f"output{number}"
        process = ForkedProcess(_demo(directory, "60"), environment=os.environ, directory=tmp_path, output=output)
        try:
            until(lambda d=directory, s=status: list((d / "run").glob(f"{s}*.json")), what=f"status of {status}")  # type: ignore[misc]
            process.send_signal(signal.SIGINT)
            process.wait(DEADLINE_S)
        finally:
            process.send_signal(signal.SIGKILL)
        error = output.read_text()
        assert process.returncode == 130, f"seed {seed}: {process.returncode} {error}"
        assert "Traceback" not in error
        assert _processes_of(directory) == [], f"seed {seed}: interrupted at {status}"


def test_demo_child_processes_end_when_the_demo_is_killed(tmp_path: Path) -> None:
    # The images set this address, for which the demo's services must not compete.
    environment = os.environ | {"EDGEWATER_HEALTH_ADDRESS": f"127.0.0.1:{free_port()}"}
    process = ForkedProcess(
        _demo(tmp_path / "d", "60"), environment=environment, directory=tmp_path, output=Path(os.devnull)
    )
    try:
        until(lambda: list((tmp_path / "d" / "run").glob("agent-*.json")), what="the agent's status")
    finally:
        process.send_signal(signal.SIGKILL)
        process.wait(DEADLINE_S)
    until(lambda: not _processes_of(tmp_path), what="the end of the demo's children")
