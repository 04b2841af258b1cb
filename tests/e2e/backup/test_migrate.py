"""Follow docs/operator/hosted.md with Kafka and SeaweedFS, and compare the tables with the sources' own ledgers."""

import os
import re
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from edgewater.status.status_file import read_status
from lake.transaction_log.identity import open_storage
from tests.support.data.data_files import list_data_files
from tests.support.pages import blocks_of
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.ledger_plant import LedgerPlant
from tests.support.services.seaweedfs_server import SeaweedFs
from tests.support.services.secured_kafka import SecuredKafka
from tests.support.services.servers import Kafka

GUIDE = (ROOT / "docs" / "operator" / "hosted.md").read_text("utf-8").partition("## Move to Kafka")[2]
BACKUP, DOCTOR, MIGRATE, STATUS = (line.split() for line in re.findall(r"^    edgewater (.*)$", GUIDE, re.MULTILINE))
SOURCES = ("server", "pump", "sensor")
TABLES = ("readings", "copied", "counted")
BUCKET = "s3://plant/lake"


@pytest.fixture
def plant(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LedgerPlant]:
    """Provide a running plant with some history, and an empty bucket."""
    requires("seaweedfs")
    with SeaweedFs(tmp_path) as store, ExitStack() as exits:
        store.make_bucket("plant")
        for name, value in store.environment().items():
            monkeypatch.setenv(name, value)

        plant = LedgerPlant(tmp_path / "plant", exits)
        plant.start()
        plant.add_device("pump")
        plant.send(*SOURCES)
        plant.check_rows(plant.read_ledger(), *TABLES)
        yield plant


@pytest.fixture
def tls_kafka(tmp_path: Path) -> Iterator[SecuredKafka]:
    """Provide a Kafka whose connection settings do not suit the embedded log."""
    requires("kafka")
    node = SecuredKafka(tmp_path, ("anna",))
    try:
        node.start()
        yield node
    finally:
        node.stop()


def read_guide_sections(address: str) -> list[str]:
    (block,) = (block for block in blocks_of(GUIDE) if block.words == ["toml"])
    return block.text.replace("kafka.example.com:9092", address).split("\n\n")


def stop_with_unread_records(plant: LedgerPlant) -> None:
    """Stop `up` while the log has acknowledged rows that no worker has read."""
    run_dir = plant.fleet.run_dir
    workers = [read_status(run_dir, name)["pid"] for name in ("worker", "worker-tally")]
    for pid in workers:
        os.kill(pid, signal.SIGSTOP)
    try:
        plant.send("sensor", "pump")
        rows = sum(device != "sensor" for device, _ in plant.read_ledger())
        plant.fleet.wait(lambda: read_status(run_dir, "bridge")["durable_rows"] == rows, "the rows in the log")
        plant.up.product.signal(signal.SIGINT)
        plant.fleet.wait(lambda: "stopping" in plant.up.output, "the stop")
    finally:
        for pid in workers:
            os.kill(pid, signal.SIGKILL)
    assert plant.up.product.wait() == 0
    assert plant.read_rows() < plant.read_ledger()


def start_and_check(plant: LedgerPlant) -> None:
    plant.start()
    plant.send(*SOURCES)
    ledger = plant.read_ledger()
    plant.check_rows(ledger, *TABLES)
    totals = Counter(device for device, _ in ledger)
    plant.fleet.wait(
        lambda: dict(plant.query("SELECT device, sum(n) FROM totals GROUP BY ALL")) == totals, "the stored query"
    )

    assert plant.query("FROM skipped") == plant.query("FROM dead_letters") == []
    assert plant.up.status()[1]["alarms"] == []
    assert not re.search("lost|unknown", plant.fleet.run(*STATUS))
    print(f"figure: {ledger.total()} rows, each once in {', '.join(TABLES)}")


def test_guide_keeps_history_devices_jobs_alarms_and_dashboards(kafka: Kafka, plant: LedgerPlant) -> None:
    fleet = plant.fleet
    fleet.run("dashboards", "import", fleet.write("overview.json", '{"version": 1, "name": "Overview"}'))
    dashboards = plant.query("FROM edgewater_dashboards")
    fleet.wait(lambda: plant.notifications.exists() and "sensor" in plant.notifications.read_text(), "the alarms")
    open_alarms = "SELECT DISTINCT device, since FROM edgewater_alarms ORDER BY ALL"
    fleet.wait(lambda: len(plant.query(open_alarms)) == 5, "an alarm for each device")
    alarms = plant.query(open_alarms)
    assert "shard table 1, 1 partition," in fleet.run("shards", "status", "--dir", fleet.data_dir)
    assert "nothing to move to" in fleet.run(*MIGRATE, status=1)
    stop_with_unread_records(plant)

    fleet.run(*BACKUP)
    plant.add_settings("\n".join(read_guide_sections(kafka.bootstrap_servers)))
    assert "run `edgewater migrate`" in fleet.run("up", "--mqtt-port", "0", status=1)
    fleet.run(*DOCTOR)
    print(fleet.run(*MIGRATE))
    assert "nothing is left to move" in fleet.run(*MIGRATE)
    assert "pump~meter" in fleet.run(*STATUS)

    plant.lake = BUCKET
    assert plant.read_rows()["pump", 16] == plant.read_rows("copied")["pump", 16] == 1
    plant.send("pump")
    start_and_check(plant)
    assert "shard table 1, 4 partitions" in fleet.run("shards", "status")
    assert "is in use by process" in fleet.run(*MIGRATE, status=1)
    assert plant.query("FROM edgewater_dashboards") == dashboards
    assert plant.query(open_alarms) == alarms
    assert plant.up.status()[1]["alarms_open"] == 5
    assert len(set(plant.notifications.read_text().splitlines())) == 5

    fleet.run(*BACKUP)
    assert not list(fleet.workspace.glob("backups/*/before-migration"))
    assert "the last run used" not in plant.up.output
    assert plant.up.interrupt() == 0

    without_sections = fleet.write("before.toml", "")
    assert f"the last run used {BUCKET}" in fleet.run("up", "--config", without_sections, "--mqtt-port", "0", status=1)


@pytest.mark.extended
def test_log_and_lake_move_separately_after_mistakes(tls_kafka: SecuredKafka, plant: LedgerPlant) -> None:
    fleet = plant.fleet
    to_kafka, to_bucket = read_guide_sections(tls_kafka.addresses["SSL"])
    to_kafka += f'\nca_file = "{tls_kafka.ca_file}"\nmessage_bytes_max = 1000000'
    fleet.run("shards", "add-partitions", "7", "--dir", fleet.data_dir)
    stop_with_unread_records(plant)

    plant.add_settings(f"{to_kafka}\n[bridge]\npartitions = 2")
    assert "have not read the log to its end: tally" in fleet.run(*MIGRATE, "server.py", status=1)
    assert "may have rows that the tables lack" in fleet.run("up", "--mqtt-port", "0", status=1)
    fleet.run(*MIGRATE)
    start_and_check(plant)
    assert plant.up.interrupt() == 0

    plant.add_settings(to_bucket)
    data_file = max(list_data_files(fleet.data_dir / "lake/tables/copied"), key=lambda path: path.stat().st_mtime)
    content = data_file.read_bytes()
    data_file.write_bytes(content[:-9])
    assert "because it is damaged" in fleet.run(*MIGRATE, status=1)
    data_file.write_bytes(content)

    # The bucket has the tables' files at this point, but not yet the one that makes them a lake.
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("EDGEWATER_CRASH_POINT", "lake.create.before_link:2")
        fleet.run(*MIGRATE, status=-signal.SIGKILL)
    assert "copied" in open_storage(BUCKET).list("tables")
    assert "the tables are still in" in fleet.run("up", "--mqtt-port", "0", status=1)
    fleet.run(*MIGRATE)

    # This is what an interruption after the upload leaves.
    (fleet.data_dir / "before-migration" / "lake").rename(fleet.data_dir / "lake")
    assert "copying" not in fleet.run(*MIGRATE)
    plant.lake = BUCKET
    start_and_check(plant)
    assert plant.up.interrupt() == 0

    (fleet.data_dir / "before-migration" / "lake").rename(fleet.data_dir / "lake")
    assert "there is already a lake" in fleet.run(*MIGRATE, status=1)
