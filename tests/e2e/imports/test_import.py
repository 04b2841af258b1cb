"""Test `edgewater import` against a running stack. Each row of a file must land once, even if the import is killed."""

import json
import os
import signal
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from paho.mqtt import publish
from starlette.testclient import TestClient

import lake
from edgewater.protocol.dedup import PartitionDedup
from edgewater.status.status_file import read_status
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from lake.commits import open_commits
from lake.devices.completeness import DEFAULT_JOB
from lake.user_transactions.commit import commit_pending_rows
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

ROWS = 180_000
"""Their 300,000 readings reach the backlog in two steps, so that a kill can come between them."""
START = datetime(2025, 3, 1, tzinfo=UTC)

POINTS = ["import.accept.before:2", "import.accept.after", "agent.spool.after_commit:2", "agent.send.after:2"]

Reading = tuple[str, datetime, str, float]


@pytest.fixture
def up(tmp_path: Path) -> Iterator[RunningStack]:
    """A stack without functions that keeps all rows."""
    config = tmp_path / "edgewater.toml"
    config.write_text("[worker]\ncommit_interval_s = 0.3\n")
    running = RunningStack(tmp_path / "data", "--config", str(config), "--mqtt-port", "0")
    yield running
    running.product.kill()


def write(path: Path, rows: range) -> Counter[Reading]:
    """Append CSV rows for five machines, with decimal commas, and return the expected readings."""
    expected: Counter[Reading] = Counter()
    with path.open("a", encoding="utf-8") as file:
        if rows.start == 0:
            file.write("Zeit;Maschine;Füllstand;Druck\n")
        for number in rows:
            at, machine = START + timedelta(seconds=number // 5), f"press-{number % 5}"
            pressure = f"{number % 97},5" if number % 3 else ""
            file.write(f"{at:%d.%m.%Y %H:%M:%S};{machine.replace('-', ' ')};{number},25;{pressure}\n")
            expected[machine, at, "Füllstand", number + 0.25] += 1
            if number % 3:
                expected[machine, at, "Druck", number % 97 + 0.5] += 1
    return expected


def in_lake(up: RunningStack, count: int) -> Counter[Reading]:
    """Wait until the lake has `count` rows, and return its readings."""
    until(lambda: up.rows() >= count, 2 * DEADLINE_S, f"{count} rows in the lake", poll_s=0.2)
    found = lake.open(up.directory / "lake").query("SELECT device, ts, name, value FROM readings").arrow()
    return Counter(zip(*(column.to_pylist() for column in found.columns), strict=True))


def list_closed_sessions(up: RunningStack) -> set[tuple[str, int]]:
    """Return the sessions of imports that the lake's deduplication state is going to forget."""
    with open_commits(up.directory / "lake") as commits:
        commit_pending_rows(commits)
        partitions = [partition for job, partition in commits.list_positions() if job == DEFAULT_JOB]
        states = [commits.read_position(DEFAULT_JOB, partition).state for partition in partitions]
    sessions = [item for state in states if state for item in PartitionDedup.from_bytes(state).epochs().items()]
    return {key for key, session in sessions if session.from_file and session.closed_at_ms}


def test_import_resumes_after_kills_and_ctrl_c_and_imports_only_appended_rows(up: RunningStack, tmp_path: Path) -> None:
    path = tmp_path / "presses.csv"
    expected = write(path, range(ROWS))
    command = edgewater("import", path, "--device-column", "Maschine", "--timezone", "UTC", "--dir", up.directory)
    product = Product(tmp_path / "import", "import", command)
    up.start()
    for point in POINTS:
        product.environment = {"EDGEWATER_CRASH_POINT": point}
        assert product.start().wait() == -signal.SIGKILL, f"{point}: {product.tail()}"
    product.environment = {}
    # While the bridge is paused, the import cannot finish before the signal reaches it.
    bridge_pid = read_status(up.directory / "run", "bridge")["pid"]
    os.kill(bridge_pid, signal.SIGSTOP)
    try:
        start = len(product.stderr_path.read_bytes())
        product.start()
        until(lambda: b"no bridge answers" in product.stderr_path.read_bytes()[start:], what="the import to wait")
        product.signal(signal.SIGINT)
        assert product.wait() == 130, product.tail()
    finally:
        os.kill(bridge_pid, signal.SIGCONT)
    assert "run the same command to resume" in product.tail()
    assert "an interrupted run left rows to send" in product.tail()
    assert product.start().wait(2 * DEADLINE_S) == 0, product.tail()
    assert in_lake(up, expected.total()) == expected

    expected += write(path, range(ROWS, ROWS + 1_000))
    assert product.start().wait() == 0, product.tail()
    assert "the 180,000 rows before them were already imported" in product.tail()
    assert "'press 0' is not a valid device name, so its device is press-0, and 4 other names" in product.tail()
    assert in_lake(up, expected.total()) == expected
    assert product.start().wait() == 0, product.tail()
    assert "all 181,000 rows are already imported" in product.tail()

    newest = lake.open(up.directory / "lake").query("SELECT device, max(epoch) FROM readings GROUP BY device")
    sessions = {tuple(row.values()) for row in newest.dicts()}
    write(path, range(ROWS + 1_000, ROWS + 1_005))
    assert product.start().wait() == 0, product.tail()
    until(lambda: sessions <= list_closed_sessions(up), what="the next run to close the sessions of the one before")


def run_until_killed(up: RunningStack, point: str, *words: str | Path) -> None:
    done = run(edgewater(*words, "--dir", up.directory), env={**os.environ, "EDGEWATER_CRASH_POINT": point})
    assert done.returncode == -signal.SIGKILL, done.stderr


def test_replace_and_undo_are_completed_by_the_same_command_after_kills(up: RunningStack, tmp_path: Path) -> None:
    def succeed(*words: str | Path) -> str:
        return run(edgewater(*words, "--dir", up.directory), check=True).stdout

    path = tmp_path / "presses.csv"
    expected = write(path, range(50))
    first = ("import", path, "--device-column", "Maschine")
    corrected = (*first, "--timezone", "Europe/Berlin", "--replace")
    up.start()
    succeed(*first)
    for point in ("import.compare.before_commit", "import.compare.after_commit", "import.delete.after"):
        run_until_killed(up, point, *corrected)
    succeed(*corrected)
    moved = Counter((device, at - timedelta(hours=1), name, value) for device, at, name, value in expected)
    assert in_lake(up, moved.total()) == moved

    for point in ("import.undo.before_commit", "import.delete.before"):
        run_until_killed(up, point, "imports", "undo", "2", "--yes")
    assert "unfinished" in succeed("imports", "list")
    assert "Import 2 is undone" in succeed("imports", "undo", "2", "--yes")
    assert not in_lake(up, 0)
    assert "Import 2 was already undone" in succeed("imports", "undo", "2")
    listed = map(json.loads, succeed("imports", "list", "--json").splitlines())
    assert [(entry["state"], entry["replaced"]) for entry in listed] == [("replaced", 0), ("undone", moved.total())]

    # What `delete-readings` has removed is not skipped as a duplicate.
    succeed(*first)
    in_lake(up, expected.total())
    succeed("devices", "delete-readings", "press-1", "--from", "2025-03-01", "--to", "2025-03-02", "--yes")
    header, *lines = path.read_bytes().splitlines(keepends=True)
    path.write_bytes(header + b"".join(reversed(lines)))
    assert "skipped, as already imported" in succeed(*first)
    assert in_lake(up, expected.total()) == expected


@pytest.mark.extended
def test_history_through_a_mapping_or_a_query_joins_the_live_rows_once_despite_kills(tmp_path: Path) -> None:
    config = tmp_path / "edgewater.toml"
    config.write_text(
        '[worker]\ncommit_interval_s = 0.3\n[[mappings]]\nname = "telegraf"\ntopic = "telegraf/#"\nformat = "influx"\n'
        'device = "{field:tags.host}"\n'
    )
    lines = [f"disk,host=nas,path=/ free={second}i {int(START.timestamp()) + second}000000000" for second in range(4)]
    export = tmp_path / "export.lp"
    export.write_text("\n".join(lines))
    mapped = ("import", export, "--mapping", "telegraf", "--config", config)
    sql = f"SELECT 'nas' AS device, TIMESTAMPTZ '{START}' - INTERVAL 1 SECOND AS ts, 'disk./.free' AS name, -1 AS value"
    expected = Counter(("nas", START + timedelta(seconds=second), "disk./.free", second) for second in range(-1, 4))
    up = RunningStack(tmp_path / "data", "--config", str(config), "--mqtt-port", "0")
    try:
        up.start()
        port = read_status(up.directory / "run", "mqtt")["port"]
        publish.single("telegraf/nas", lines[-1], qos=1, hostname="127.0.0.1", port=port)
        in_lake(up, 1)
        run_until_killed(up, "import.compare.before_commit", *mapped)
        report = run(edgewater(*mapped, "--dir", up.directory), check=True).stdout
        assert "4 readings, 1 device; 1 reading skipped, as already received live" in report
        run_until_killed(up, "import.compare.after_commit", "import", "--sql", sql, "--again")
        run(edgewater("import", "--sql", sql, "--again", "--dir", up.directory), check=True)
        listed = run(edgewater("imports", "list", "--json", "--dir", up.directory), check=True).stdout
        assert [json.loads(line)["skipped"] for line in listed.splitlines()] == [1, 0, 1]
        assert in_lake(up, 5) == expected
        run(edgewater("imports", "undo", "1", "--yes", "--dir", up.directory), check=True)
        assert sorted(value for *_, value in in_lake(up, 2).elements()) == [-1, 3]
    finally:
        up.product.kill()


@pytest.mark.extended
def test_console_asks_about_a_contradicting_upload_and_checks_a_grown_one(up: RunningStack) -> None:
    def post(action: str, identifier: str, **body: Any) -> Any:
        assert page.post(f"/api/do/{action}/{identifier}", **body).status_code == 200
        until(lambda: page.get(f"/api/import/{identifier}").json()["state"] not in ("reading", "importing"))
        return page.get(f"/api/import/{identifier}").json()

    def upload(rows: str) -> str:
        content = f"time;level\n{rows}".encode()
        identifier: str = page.post("/api/do/file", json={"name": "tank.csv", "bytes": len(content)}).json()["id"]
        post("file", identifier, content=content)
        return identifier

    up.start()
    with TestClient(ConsoleApp(StatusPoller(up.directory)).app, base_url="http://127.0.0.1") as page:
        for level in (1, 2):
            identifier = upload(f"2025-03-01 08:00;{level}\n")
            question = post("import", identifier, json={})["overlap"]
        assert "is 2.0 here and 1.0 in import 1 of tank.csv (uploaded)" in question["subject"]
        assert [answer["value"] for answer in question["answers"]] == ["only-new", "replace", "again"]
        assert post("import", identifier, json={"overlap": "replace"})["state"] == "imported"
        assert [value for *_, value in in_lake(up, 1).elements()] == [2]

        live = up.directory.parent / "live.csv"
        live.write_text("time,level\n2025-03-01 08:02,3\n2025-03-01 08:03,4\n")
        broker = read_status(up.directory / "run", "up")["mqtt_url"]
        options = ("--device", "tank", "--time", "time", "--mqtt", broker, "--dir", live.parent / "replay")
        run(edgewater("agent", "replay", live, *options), check=True)
        in_lake(up, 3)
        identifier = upload("2025-03-01 08:00;2\n2025-03-01 08:01;12,75\n2025-03-01 08:03;4\n")
        report = post("import", identifier, json={})["result"]
    assert (report["skipped_equal"], report["other_live_readings"], report["warnings"]) == (1, 1, [])
    assert sorted(value for *_, value in in_lake(up, 4).elements()) == [2, 3, 4, 12.75]
