"""Test `edgewater import` against a running stack. Each row of a file must land once, even if the import is killed."""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import lake
from edgewater.system.status_file import read_status
from tests.kit.processes import Product, edgewater
from tests.kit.running_stack import Running
from tests.kit.wait import DEADLINE_S, until

ROWS = 60_000
START = datetime(2025, 3, 1, tzinfo=UTC)

POINTS = ["import.accept.before:2", "import.accept.after", "agent.spool.after_commit:2", "agent.send.after:2"]

Reading = tuple[str, datetime, str, float]


@pytest.fixture
def up(tmp_path: Path) -> Iterator[Running]:
    """A stack without functions that keeps all rows."""
    config = tmp_path / "edgewater.toml"
    config.write_text("[worker]\ncommit_interval_s = 0.3\n")
    running = Running(tmp_path / "data", "--config", str(config), "--mqtt-port", "0")
    yield running
    running.product.kill()


def write(path: Path, rows: range) -> Counter[Reading]:
    """Append CSV rows for five machines, with decimal commas, and return the expected readings."""
    expected: Counter[Reading] = Counter()
    with path.open("a", encoding="cp1252") as file:
        if rows.start == 0:
            file.write("Zeit;Maschine;Füllstand;Druck\n")
        for number in rows:
            at, machine = START + timedelta(seconds=number // 5), f"press-{number % 5}"
            pressure = f"{number % 97},5" if number % 3 else ""
            file.write(f"{at:%d.%m.%Y %H:%M:%S};{machine};{number},25;{pressure}\n")
            expected[machine, at, "Füllstand", number + 0.25] += 1
            if number % 3:
                expected[machine, at, "Druck", number % 97 + 0.5] += 1
    return expected


def in_lake(up: Running, count: int) -> Counter[Reading]:
    """Wait until the lake has `count` rows, and return its readings."""
    until(lambda: up.rows() >= count, 2 * DEADLINE_S, f"{count} rows in the lake", poll_s=0.2)
    found = lake.open(up.directory / "lake").query("SELECT device, ts, name, value FROM readings").arrow()
    return Counter(zip(*(column.to_pylist() for column in found.columns), strict=True))


@pytest.mark.story
@pytest.mark.long
def test_import_resumes_after_kills_and_ctrl_c_and_imports_only_appended_rows(up: Running, tmp_path: Path) -> None:
    path = tmp_path / "presses.csv"
    expected = write(path, range(ROWS))
    command = edgewater("import", path, "--device-column", "Maschine", "--timezone", "UTC", "--dir", up.directory)
    product = Product(tmp_path / "import", "import", command)
    up.start()
    for point in POINTS:
        product.environment = {"EDGEWATER_CRASH_POINT": point}
        assert product.start().wait() == -signal.SIGKILL, product.tail()
    product.environment = {}
    # While the bridge is paused, the import cannot finish before the signal reaches it.
    bridge_pid = read_status(up.directory / "run", "bridge")["pid"]
    os.kill(bridge_pid, signal.SIGSTOP)
    try:
        said = len(product.stderr_path.read_bytes())
        product.start()
        until(lambda: b"no bridge answers" in product.stderr_path.read_bytes()[said:], what="the import to wait")
        product.signal(signal.SIGINT)
        assert product.wait() == 130, product.tail()
    finally:
        os.kill(bridge_pid, signal.SIGCONT)
    assert "run the same command to resume" in product.tail()
    assert product.start().wait(2 * DEADLINE_S) == 0, product.tail()
    assert in_lake(up, expected.total()) == expected

    expected += write(path, range(ROWS, ROWS + 1_000))
    assert product.start().wait() == 0, product.tail()
    assert "the 60,000 rows before them were already imported" in product.tail()
    assert in_lake(up, expected.total()) == expected
    assert product.start().wait() == 0, product.tail()
    assert "all 61,000 rows are already imported" in product.tail()
