"""Compare what is reported after a restore with the sources' own ledgers."""

import shutil
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from edgewater_server.operations.backup.folder import backups_in
from tests.support.services.ledger_plant import LedgerPlant
from tests.support.services.servers import EmbeddedLog

SOURCES = ("server", "steady", "restarted", "sensor")
BATCHES = "SELECT DISTINCT split_part(device, '~', 1), epoch, seq FROM readings"


@pytest.mark.extended
@pytest.mark.parametrize(("log", "causes"), [("embedded", ["restored"]), ("new", ["log_replaced"]), ("kept", [])])
def test_restore_lists_known_losses_exactly_and_says_that_others_are_unknown(
    log: str, causes: list[str], tmp_path: Path
) -> None:
    with ExitStack() as exits:
        plant = LedgerPlant(tmp_path, exits)
        fleet = plant.fleet
        if log != "embedded":
            external = exits.enter_context(EmbeddedLog(tmp_path / "log", tmp_path / "run"))
            plant.add_settings(f'[kafka_client]\nbootstrap_servers = "{external.bootstrap_servers}"')
        plant.start()
        plant.add_device("steady")
        plant.add_device("restarted")
        plant.send(*SOURCES)
        backed_up = plant.read_ledger()
        plant.check_rows(backed_up, "readings", "copied")
        fleet.run("backup", tmp_path / "backups")

        # One session ends after the backup, the next begins and ends, and the third is still open at the restore.
        for number in range(3):
            if number:
                assert fleet.devices["restarted"].terminate() == 0
                fleet.devices["restarted"].start()
            plant.send(*SOURCES, count=4)
            plant.check_rows(plant.read_ledger(), "readings")
        lost_rows = plant.read_ledger() - backed_up if causes else Counter()
        batches = set(plant.query(BATCHES))
        assert plant.up.interrupt() == 0

        shutil.rmtree(fleet.data_dir)
        if log == "new":
            external.kill()
            shutil.rmtree(external.directory)
            external.start()
        fleet.run("restore", *backups_in(tmp_path / "backups"))
        plant.start()
        plant.send(*SOURCES)
        plant.check_rows(plant.read_ledger() - lost_rows, "readings", "copied")

        lost_batches = batches - set(plant.query(BATCHES))
        listed = plant.query("SELECT device, epoch, unnest(range(seq_first, seq_last + 1)) FROM skipped")
        print(f"figure: {lost_rows.total()} rows in {len(lost_batches)} batches are lost, {len(listed)} are listed")
        open_sessions = plant.query("SELECT device, max(epoch) FROM readings GROUP BY device")
        assert sorted(listed) == sorted(batch for batch in lost_batches if batch[:2] in open_sessions)
        assert [reason for (reason,) in plant.query("SELECT reason FROM skipped WHERE device IS NULL")] == causes

        for device in ("sensor", "server~meter"):
            assert ("unknown" in fleet.run("lake", "status", "--device", device)) == bool(causes)
        assert plant.up.interrupt() == 0
        assert ("recorded as lost" in (fleet.run_dir / "worker.log").read_text()) == bool(causes)
