"""Real agents roll back a release that raises, goes silent or cuts the link, and it reaches only one of them."""

import fcntl
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.faults.link_proxy import LinkProxy
from tests.support.ports import free_port
from tests.support.services.fleet import Fleet, fleet_under_up
from tests.support.wait import DEADLINE_S

pytestmark = pytest.mark.timeout(600)

DEVICES = ("pump-7", "pump-8")
FUNCTION = """\
import fcntl
import os

from edgewater import config, every

modem = open(os.path.join(config["folder"], "modem"))


@every(0.1)
def boiler():
    {body}
"""
HEALTHY = "return 1"
POLL_INTERVAL_S = 0.05


def is_locked(path: Path) -> bool:
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


@contextmanager
def modem_link(modem: Path, broker_port: int) -> Iterator[int]:
    """Yield the port of a link to the broker, which is down while a process holds a lock on the file `modem`."""
    port, stopping = free_port(), threading.Event()

    def run() -> None:
        while not stopping.is_set():
            with LinkProxy("127.0.0.1", port, "127.0.0.1", broker_port):
                while not stopping.wait(POLL_INTERVAL_S) and not is_locked(modem):
                    pass
            while not stopping.wait(POLL_INTERVAL_S) and is_locked(modem):
                pass

    modem.parent.mkdir(parents=True)
    modem.touch()
    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield port
    finally:
        stopping.set()
        thread.join(DEADLINE_S)


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    """Provide two devices, each behind its own link, that run a healthy revision."""
    with fleet_under_up(tmp_path_factory.mktemp("fleet")) as fleet, ExitStack() as links:
        for name in DEVICES:
            port = links.enter_context(modem_link(fleet.directory / name / "modem", fleet.mqtt_port))
            fleet.add_device(name, mqtt_port=port)
        fleet.write("boiler.py", "from edgewater import every\n\n@every(1)\ndef boiler():\n    return 1\n")
        fleet.run("deploy", "boiler.py", "--to", "all", "--now")
        for name in DEVICES:
            fleet.run("config", "set", "boiler", f"folder={fleet.directory / name}", "--to", name, "--now")
        fleet.write("boiler.py", FUNCTION.format(body=HEALTHY))
        fleet.run("deploy", "boiler.py", "--trial", "4s")
        yield fleet


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        pytest.param(
            "raise KeyError('temp')", "KeyError: 'temp' (boiler.py:12)", id="raises", marks=pytest.mark.extended
        ),
        pytest.param("return None", "no row", id="silent", marks=pytest.mark.extended),
        pytest.param("return 'hot'", "changed from number to text", id="text", marks=pytest.mark.extended),
        pytest.param("fcntl.flock(modem, fcntl.LOCK_EX); return 1", "the broker was unreachable", id="cuts-the-link"),
    ],
)
def test_bad_release_reaches_one_device_which_returns_to_the_previous_revision(
    fleet: Fleet, body: str, reason: str
) -> None:
    # Each call leaves a trace on its device, because a bad release may send no rows.
    trace = 'open(os.path.join(config["folder"], "ran"), "w").close()'
    fleet.write("boiler.py", FUNCTION.format(body=f"{trace}\n    {body}"))
    for name in DEVICES:
        (fleet.directory / name / "ran").unlink(missing_ok=True)
    good = fleet.controller.get_deployment("boiler").revision
    output = fleet.run("deploy", "boiler.py", "--trial", "3s", status=1, timeout_s=5 * DEADLINE_S)
    assert f"rolled back to revision {good}" in output
    assert reason in output
    assert sum((fleet.directory / name / "ran").exists() for name in DEVICES) == 1
    fleet.wait(lambda: fleet.get_states("boiler") == dict.fromkeys(DEVICES, ("running", good)), "the good revision")
    sql = "SELECT count(DISTINCT device) AS devices FROM readings WHERE epoch(ts) > ?"
    rolled_back_at = fleet.controller.get_deployment("boiler").rollout.stages[0].ended_at
    fleet.wait(lambda: fleet.query(sql, [rolled_back_at]) == [{"devices": 2}], "new rows of both devices")
