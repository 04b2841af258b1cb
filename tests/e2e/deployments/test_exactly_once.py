"""Every row that a deployed function returns is in the lake once, across switches, a full spool and kills.

Each process numbers its rows, and appends each number to a journal before it returns the row.
"""

import itertools
import random
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from edgewater_server.fleet.controller.api_types import ConfigRequest
from tests.support.services.fleet import Fleet, fleet_on_mosquitto
from tests.support.wait import DEADLINE_S

pytestmark = [pytest.mark.extended, pytest.mark.timeout(900)]

SWITCHES = 20
KILLS = 4
COUNTER = """\
import itertools
import os
import time

from edgewater import every, on_topic

VERSION = {version}
numbers = itertools.count()


def record():
    row = {{"process": os.getpid(), "number": next(numbers), "version": VERSION}}
    with open(os.path.join({journals!r}, str(os.getpid())), "a") as journal:
        journal.write(f"{{row['number']}}\\n")
    return row


@every(0.02, stream="counted")
def fast():
    return record()


@every(0.01, stream="counted")
def slow():
    time.sleep(2.5 if VERSION % 10 == 3 else 0.2)
    return record()


@on_topic("plant/numbers", stream="messages")
def listener(message):
    return {{"number": int(message.text())}}
"""
BYSTANDER = """\
import os

from edgewater import every


@every(0.05, stream="bystander")
def bystander():
    sizes = [30_000] * 4 if os.path.exists({flood!r}) else [0]
    return [{{"process": os.getpid(), "filler": os.urandom(size).hex()}} for size in sizes]
"""


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    """Provide a device with a small spool, which runs a file of its own and version 1 of the counter."""
    with fleet_on_mosquitto(tmp_path) as fleet:
        (tmp_path / "journals").mkdir()
        bystander = fleet.write("bystander.py", BYSTANDER.format(flood=str(tmp_path / "flood")))
        fleet.add_device("pump-7", bystander, "--spool-bytes-max", "8MiB")
        deploy(fleet, 1)
        yield fleet


def deploy(fleet: Fleet, version: int) -> None:
    fleet.write("counter.py", COUNTER.format(version=version, journals=str(fleet.directory / "journals")))
    fleet.run("deploy", "counter.py", "--to", "all", "--now")


def get_status(fleet: Fleet) -> dict[str, Any]:
    return fleet.devices["pump-7"].status() or {}


def has_table(fleet: Fleet, table: str) -> bool:
    return {"name": table} in fleet.query("SHOW TABLES")


def remove_and_compare(fleet: Fleet) -> list[tuple[list[int], list[int]]]:
    """Remove the counter, and return each process's numbers in its journal and in the lake."""
    fleet.run("deployments", "remove", "counter", "--from", "all")
    fleet.wait(lambda: len(get_status(fleet)["functions"]) == 1, "the counter to stop")
    removed_at = time.time()
    # A device's rows arrive in order, so the counter's last rows precede the bystander's later ones.
    fleet.wait(lambda: fleet.query("SELECT 1 FROM bystander WHERE epoch(ts) > ? LIMIT 1", [removed_at]), "later rows")
    stored = defaultdict(list)
    for row in fleet.query("SELECT process, number FROM counted ORDER BY ALL"):
        stored[row["process"]].append(row["number"])
    journals = {int(path.name): path.read_text().split() for path in (fleet.directory / "journals").iterdir()}
    assert stored.keys() <= journals.keys()
    return [(list(map(int, numbers)), stored[process]) for process, numbers in journals.items()]


@contextmanager
def publishing(fleet: Fleet) -> Iterator[list[int]]:
    """Publish numbers during the block. The yielded list holds those that the broker has acknowledged."""
    client, published, stopping = fleet.observe_broker(), [], threading.Event()

    def run() -> None:
        while not stopping.wait(0.03):
            client.publish("plant/numbers", str(len(published)).encode())
            published.append(len(published))

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield published
    finally:
        stopping.set()
        thread.join(DEADLINE_S)


def test_switches_with_slow_calls_and_a_full_spool_lose_no_row_or_message_and_restart_no_other_file(
    fleet: Fleet,
) -> None:
    fleet.wait(lambda: has_table(fleet, "counted"), "the first rows")
    with publishing(fleet) as published:
        for version in range(2, SWITCHES + 1):
            deploy(fleet, version)
    fleet.wait(lambda: fleet.query("SELECT 1 FROM messages WHERE number = ?", [published[-1]]), "the last message")
    assert [row["number"] for row in fleet.query("SELECT number FROM messages ORDER BY ALL")] == published

    fleet.services["bridge"].terminate()
    (fleet.directory / "flood").touch()
    fleet.wait(lambda: any("spool" in function["state"] for function in get_status(fleet)["functions"]), "a full spool")
    (fleet.directory / "flood").unlink()
    revision = fleet.controller.configure("counter", ConfigRequest(values={"round": 1}, now=True)).revision
    fleet.wait(
        lambda: any(entry["revision"] == revision for entry in get_status(fleet)["deployments"]["deployments"]),
        "the device to begin the switch",
    )
    fleet.services["bridge"].start()
    fleet.wait(lambda: fleet.get_states("counter") == {"pump-7": ("running", revision)}, "the switch", 2 * DEADLINE_S)

    processes = remove_and_compare(fleet)
    assert len(processes) > SWITCHES
    assert [(journal, stored) for journal, stored in processes if journal != stored] == []
    assert fleet.query("SELECT count(DISTINCT process) AS processes FROM bystander") == [{"processes": 1}]
    periods = fleet.query("SELECT min(ts) AS first, max(ts) AS last FROM counted GROUP BY version ORDER BY version")
    assert all(old["last"] < new["first"] for old, new in itertools.pairwise(periods))


def test_kills_of_the_agent_and_the_controller_during_switches_duplicate_no_row_and_leave_no_gap(
    fleet: Fleet, seed: int
) -> None:
    """A killed agent loses the rows that were not yet in its spool, so a process may lack its last rows."""
    generator, agent = random.Random(seed), fleet.devices["pump-7"]
    for number in range(KILLS):
        stored = fleet.wait(lambda: get_status(fleet).get("rows_durable"), "rows of this start")
        fleet.wait(lambda: get_status(fleet)["rows_durable"] > stored + 50, "more rows")  # noqa: B023
        revision = fleet.controller.configure("counter", ConfigRequest(values={"round": number}, now=True)).revision
        time.sleep(generator.uniform(0, 0.6))  # The seed chooses the moment of the switch that the kill hits.
        victims = [agent, fleet.services["controller"]] if number % 2 else [agent]
        for victim in victims:
            victim.kill()
        for victim in victims:
            victim.start().ready()
        fleet.wait(lambda: fleet.get_states("counter") == {"pump-7": ("running", revision)}, "the switch")  # noqa: B023
    processes = remove_and_compare(fleet)
    assert [(journal, stored) for journal, stored in processes if stored != journal[: len(stored)]] == []
    assert sum(bool(stored) for _, stored in processes) > KILLS
