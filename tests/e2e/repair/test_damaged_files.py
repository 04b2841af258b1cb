"""Flip, truncate and delete each kind of file in a real data folder, outside the lake.

The outcome is harmless, or it is reported with a way out that works. Each file is first damaged alone, which needs no
processes. Then a real stack meets the damage in all files at once.
"""

import json
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.errors import StopError
from edgewater.status.status_file import read_status
from edgewater_server.console.access.sessions import SessionStore
from edgewater_server.console.users import read_users, set_password, verify_password
from edgewater_server.operations.backup.folder import backups_in
from edgewater_server.stack_files.damage.file_checks import check_before_start
from stream_jobs.kafka.client.status_topic import STATUS_TOPIC_SPEC, create_status_topic
from stream_jobs.kafka.connection import KafkaConnection
from tests.support.cases import extended_except
from tests.support.faults.bad_disk import DAMAGES, delete, flip, truncate
from tests.support.services.fleet import Fleet, fleet_under_up
from tests.support.services.running_stack import RunningStack

pytestmark = pytest.mark.timeout(400)
Damage = Callable[[Path], None]


class Outcome(Enum):
    HARMLESS = "nothing depends on the content, or a start writes it again"
    REPLACED = "`up` warns, and replaces the file"
    REPORTED = "`up` names the file, and `edgewater repair` is the way out"
    OWN_CHECKS = "the program that reads the file checks it, and `edgewater repair` is the way out"
    REDEPLOYED = "devices refuse the file, and deploying again replaces it"


KINDS = {
    "*.gitignore": Outcome.HARMLESS,
    "agent/*/spool.sqlite": Outcome.OWN_CHECKS,
    "alarm-destinations.json": Outcome.REPLACED,
    "broker/*.pem": Outcome.REPLACED,
    "ca/authority.sqlite": Outcome.REPORTED,
    "ca/passwords": Outcome.REPORTED,
    "ca/server/*.pem": Outcome.HARMLESS,
    "console/*.pem": Outcome.REPLACED,
    "console-had-users": Outcome.HARMLESS,
    "console-sessions/*.json": Outcome.HARMLESS,
    "console-users": Outcome.REPORTED,
    "controller/controller.sqlite": Outcome.REPORTED,
    "controller/files/*": Outcome.REDEPLOYED,
    "device-name": Outcome.REPORTED,
    "identities/*/*.pem": Outcome.REPLACED,
    "import/devices/*/spool.sqlite": Outcome.OWN_CHECKS,
    "import/imports.sqlite": Outcome.OWN_CHECKS,
    "log/*/*.log": Outcome.OWN_CHECKS,
    "log/*/*.seal": Outcome.HARMLESS,
    "log/*/synced": Outcome.HARMLESS,
    "log/catalog.sqlite": Outcome.REPORTED,
    "log/catalog.sqlite-journal": Outcome.HARMLESS,
    "log/clock.json": Outcome.HARMLESS,
    "log/lock": Outcome.HARMLESS,
    "log/offsets.sqlite": Outcome.REPORTED,
    "mqtt-journal/enrolled-devices": Outcome.HARMLESS,
    "ports.json": Outcome.REPORTED,
    "run/*": Outcome.HARMLESS,
    "*/*.sqlite-shm": Outcome.HARMLESS,
    "*/*.sqlite-wal": Outcome.HARMLESS,  # It is empty after a stop. `power/test_damage.py` damages one that is not.
    "*.lock": Outcome.HARMLESS,
    "*/renewal.url": Outcome.HARMLESS,
}
PASSWORD = "plum kettle north"  # noqa: S105 - of a test's user
SETTINGS = """
[agent]
functions = "host"
[[alarms]]
name = "full"
reading = "level"
above = 80
to = "file"
[to.file]
file = "{file}"
"""
TANK = "from edgewater import every\n\n@every(0.2)\ndef tank():\n    return {'level': 1}\n"


@contextmanager
def run_stack(fleet: Fleet) -> Iterator[RunningStack]:
    settings = str(fleet.workspace / "edgewater.toml")
    stack = RunningStack(fleet.data_dir, "--host", "0.0.0.0", "--mqtt-port", str(fleet.mqtt_port), "--config", settings)
    try:
        yield stack.start()
        assert stack.interrupt() == 0
    finally:
        stack.product.kill()


@pytest.fixture(scope="module")
def used_fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    """A stopped server that has used the features that store files, its backup, and a copy of its folder."""
    folder = tmp_path_factory.mktemp("fleet")
    with fleet_under_up(folder, SETTINGS.format(file=folder / "alarms.jsonl")) as fleet:
        set_password(fleet.data_dir, "anna", PASSWORD)
        device = fleet.add_device("tank-1")
        fleet.run("deploy", fleet.write("tank.py", TANK), "--to", "tank-1", "--now")
        fleet.run("enroll", "plug", "--password")
        fleet.run("import", fleet.write("old.csv", "ts,depth\n2026-01-01T00:00:00Z,1\n"), "--device", "well")
        log_address = (fleet.services["up"].status() or {})["bootstrap_servers"]
        create_status_topic(KafkaConnection(bootstrap_servers=log_address), STATUS_TOPIC_SPEC)
        fleet.wait((fleet.data_dir / "log" / "clock.json").exists, "the log's retention")
        fleet.wait_for_latest("level", {"tank-1": 1})
        device.signal(signal.SIGINT)  # After SIGTERM, its silence would be a problem in the later tests.
        device.wait()
        fleet.services["up"].terminate()
        with run_stack(fleet):
            pass  # With a user, the console gets a certificate.

        console_port = json.loads((fleet.data_dir / "ports.json").read_bytes())["console"]
        sessions = SessionStore(fleet.data_dir / "console-sessions" / f"{console_port}.json")
        sessions.create("token", "anna", read_users(fleet.data_dir), time.time(), is_stored=True)
        fleet.run("backup", folder / "backups")
        shutil.copytree(fleet.data_dir, folder / "original", ignore=shutil.ignore_patterns("*.stderr"))
        yield fleet


def reset(fleet: Fleet) -> Fleet:
    shutil.rmtree(fleet.data_dir)
    shutil.copytree(fleet.directory / "original", fleet.data_dir)
    return fleet


@pytest.fixture
def fleet(used_fleet: Fleet) -> Fleet:
    return reset(used_fleet)


def list_files(fleet: Fleet, *outcomes: Outcome | None) -> list[Path]:
    """Return the files outside the lake that have one of the outcomes. None selects those that are not classified."""
    files = []
    for path in sorted(fleet.data_dir.rglob("*")):
        name = str(path.relative_to(fleet.data_dir))
        outcome = next((KINDS[pattern] for pattern in KINDS if fnmatchcase(name, pattern)), None)
        if path.is_file() and not name.startswith("lake/") and outcome in outcomes:
            files.append(path)
    return files


def read_start_messages(fleet: Fleet) -> str:
    warnings: list[str] = []
    try:
        problems = check_before_start(fleet.data_dir, warnings.append)
    except StopError as error:
        problems = [str(error)]
    return "\n".join(warnings + problems)


def repair(fleet: Fleet, *options: str) -> int:
    return main(["repair", "--dir", str(fleet.data_dir), *options])


def get_backup(fleet: Fleet) -> str:
    return str(backups_in(fleet.directory / "backups")[0])


def check_everything_works(fleet: Fleet, stack: RunningStack, device: str) -> None:
    def count_rows() -> int:
        return int(fleet.query("SELECT count(*) AS n FROM readings WHERE device = ?", [device])[0]["n"])

    rows_before = count_rows()
    if device in fleet.devices:
        fleet.devices[device].start()
    else:
        fleet.add_device(device)
    try:
        fleet.wait(lambda: fleet.controller.get_device(device).online, "the device")
        fleet.run("deploy", "tank.py", "--to", device, "--now")
        fleet.wait(lambda: count_rows() > rows_before, "new rows")
        fleet.wait(lambda: all(problem["mild"] for problem in stack.status()[1]["problem_details"]), "no problems")
    finally:
        fleet.devices[device].terminate()

    assert fleet.query("SELECT device FROM readings GROUP BY device, epoch, seq, row HAVING count(*) > 1") == []
    assert not any(process["restarts"] for process in stack.status()[1]["processes"])
    assert verify_password(PASSWORD, read_users(fleet.data_dir)["anna"])
    assert {path.read_text() for path in fleet.data_dir.glob("[bci]*/**/renewal.url")} == {
        (read_status(fleet.run_dir, "ca") or {})["url"]
    }
    for release_file in fleet.directory.glob("original/controller/files/*"):
        assert (fleet.data_dir / "controller" / "files" / release_file.name).read_bytes() == release_file.read_bytes()


def test_every_file_is_classified_and_every_kind_exists(fleet: Fleet) -> None:
    assert list_files(fleet, None) == []
    assert [pattern for pattern in KINDS if not any(fleet.data_dir.glob(pattern))] == []
    assert (read_start_messages(fleet), repair(fleet)) == ("", 0)
    assert not (fleet.data_dir / "damaged").exists()


@pytest.mark.parametrize("damage", extended_except(DAMAGES, flip))
def test_start_names_each_damaged_file_until_it_is_replaced_or_repaired(fleet: Fleet, damage: Damage) -> None:
    for path in list_files(fleet, Outcome.REPLACED, Outcome.REPORTED):
        reset(fleet)
        damage(path)

        messages = read_start_messages(fleet)
        assert f"{path} is " in messages
        if "edgewater repair" in messages:
            assert read_start_messages(fleet) == messages
            assert repair(fleet, "--backup", get_backup(fleet)) == 0, path
            assert path.exists()
        assert read_start_messages(fleet) == ""


@pytest.mark.parametrize("damage", extended_except(DAMAGES, flip))
def test_repair_finds_and_restores_each_file_with_its_own_checks(
    fleet: Fleet, damage: Damage, capsys: pytest.CaptureFixture[str]
) -> None:
    for path in list_files(fleet, Outcome.OWN_CHECKS):
        reset(fleet)
        if not path.stat().st_size:
            continue
        if damage is flip and path.suffix == ".sqlite":
            flip(path, 100)  # The type of the first page. `power/test_damage.py` flips the spool's batches.
        else:
            damage(path)

        assert repair(fleet, "--backup", get_backup(fleet)) == 0, path
        assert "restored from the backup" in capsys.readouterr().out, path
        assert path.read_bytes() == Path(get_backup(fleet), path.relative_to(fleet.data_dir)).read_bytes()


def test_repair_gives_up_no_file_without_confirmation(fleet: Fleet, capsys: pytest.CaptureFixture[str]) -> None:
    authority = fleet.ca_dir / "authority.sqlite"
    flip(authority)
    damaged_content = authority.read_bytes()
    assert "authority.sqlite is damaged" in fleet.run("up", "--mqtt-port", "0", "--http-port", "0", status=1)
    assert "edgewater repair" in fleet.run("status", status=1)

    assert repair(fleet, "--no-backup") == 1
    assert "must be enrolled again" in capsys.readouterr().out
    assert authority.exists()
    assert repair(fleet, "--yes", "--no-backup") == 0
    assert [path.read_bytes() for path in fleet.data_dir.glob("damaged/*/*")] == [damaged_content]


@pytest.mark.parametrize("damage", [flip, *(pytest.param(d, marks=pytest.mark.extended) for d in (truncate, delete))])
def test_stack_works_without_help_after_harmless_damage(fleet: Fleet, damage: Damage) -> None:
    for path in list_files(fleet, Outcome.HARMLESS, Outcome.REDEPLOYED):
        damage(path)

    with run_stack(fleet) as stack:
        check_everything_works(fleet, stack, "tank-1")


@pytest.mark.extended
@pytest.mark.parametrize("has_backup", [True, False], ids=["backup", "no backup"])
@pytest.mark.parametrize("damage", DAMAGES)
def test_stack_works_after_a_repair_of_all_other_files(fleet: Fleet, damage: Damage, has_backup: bool) -> None:
    for path in list_files(fleet, Outcome.REPLACED, Outcome.REPORTED, Outcome.OWN_CHECKS):
        damage(path)

    if has_backup:
        fleet.run("repair")
    else:
        fleet.run("repair", "--yes", "--no-backup")
        set_password(fleet.data_dir, "anna", PASSWORD)

    with run_stack(fleet) as stack:
        check_everything_works(fleet, stack, "tank-1" if has_backup else f"tank-{damage.__name__}")


@pytest.mark.extended
def test_damaged_controller_is_a_problem_of_a_stack_that_still_runs(fleet: Fleet) -> None:
    truncate(fleet.data_dir / "controller" / "controller.sqlite")

    with run_stack(fleet) as stack:
        assert any("controller.sqlite is damaged" in problem for problem in stack.status()[1]["problems"])
