"""Follow "A second machine beside `up`" in docs/reference/services.md, with Kafka and SeaweedFS.

The second machine is a folder that has only the project's files.
"""

import json
import re
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.backup.test_migrate import BUCKET, SOURCES, TABLES, plant, read_guide_sections  # noqa: F401 - a fixture
from tests.support.forked import run
from tests.support.processes import ROOT, Product, edgewater
from tests.support.services.ledger_plant import LedgerPlant
from tests.support.services.servers import Kafka

pytestmark = [pytest.mark.extended, pytest.mark.timeout(900)]

PAGE = (ROOT / "docs" / "reference" / "services.md").read_text("utf-8")
SECTION = PAGE.partition("## A second machine beside `up`")[2].partition("\n## ")[0]
WORKER, JOB, ALARMS, STATUS, ENROLL, JOIN, BRIDGE = re.findall(r"^    edgewater (.*)$", SECTION, re.MULTILINE)
WAIT_S = 120


def move_to_kafka_and_bucket(site: LedgerPlant, kafka: Kafka) -> None:
    assert site.up.interrupt() == 0
    to_kafka, to_bucket = read_guide_sections(kafka.bootstrap_servers)
    site.add_settings(f'{to_kafka}\nsecurity_protocol = "PLAINTEXT"\n{to_bucket}')
    site.fleet.run("migrate")
    site.lake = BUCKET
    site.start()


def send_and_check(site: LedgerPlant) -> None:
    site.send(*SOURCES)
    ledger = site.read_ledger()
    site.fleet.wait(lambda: site.read_rows("counted") >= ledger, "the step's results", WAIT_S)
    site.check_rows(ledger, *TABLES)


def test_services_of_a_second_machine_share_the_work_and_double_no_row(
    kafka: Kafka,
    plant: LedgerPlant,  # noqa: F811 - the imported fixture
    tmp_path: Path,
) -> None:
    fleet = plant.fleet
    move_to_kafka_and_bucket(plant, kafka)
    second = tmp_path / "second"
    second.mkdir()
    for name in ("edgewater.toml", "server.py", "tally.py"):
        shutil.copy(fleet.workspace / name, second)

    def read_processes() -> dict[str, str]:
        report = json.loads(run(edgewater(*STATUS.split(), "--json"), cwd=second).stdout)
        return {} if report["problems"] else {entry["name"]: entry["state"] for entry in report["processes"]}

    token = fleet.run(*ENROLL.split()).splitlines()[0]
    assert run(edgewater(*JOIN.replace("TOKEN", token).split()), cwd=second).returncode == 0
    bridge = BRIDGE.replace("first.example:8883", f"127.0.0.1:{fleet.mqtt_port}")
    commands = {"worker-2": WORKER, "spikes-2": JOB.replace("spikes.py", "tally.py"), "alarms-2": ALARMS}
    commands["bridge-2"] = bridge
    with ExitStack() as exits:
        services = [
            exits.enter_context(Product(second, name, edgewater(*words.split()))) for name, words in commands.items()
        ]
        expected = dict.fromkeys([*commands, "worker", "bridge", "alarms"], "running") | {"alarms-2": "standby"}
        fleet.wait(lambda: read_processes().items() >= expected.items(), "the services of both machines", WAIT_S)
        send_and_check(plant)

        stray = run(
            edgewater(
                "worker", "run", "--name", "worker-3", "--lake", "s3://plant/other", "--config", "edgewater.toml"
            ),
            cwd=second,
        )
        assert stray.returncode == 1
        assert f"another lake, {BUCKET}" in stray.stderr

        for service in services:
            service.kill()
        send_and_check(plant)

    assert not (second / "lake").exists()
    assert plant.query("FROM skipped") == plant.query("FROM dead_letters") == []
    assert len(plant.notifications.read_text().splitlines()) == 5
