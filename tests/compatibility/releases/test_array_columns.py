"""A release from before array columns asks for an upgrade where a lake has one, and keeps working where it has none."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import lake
from tests.faults.chain import Chain
from tests.support.data.pictures import build_events
from tests.support.services.released import released_environment, released_program, run_by
from tests.support.services.servers import embedded_services
from tests.support.wait import DEADLINE_S, until

RELEASE_WITHOUT_ARRAYS = "ce631682"
UPGRADE = "this Edgewater reads up to 1; upgrade Edgewater wherever it uses this lake"
COUNT = "SELECT sum(octet_length(photo)) AS size FROM events"


def run_release(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-P", "-m", "edge_agent.cli", *arguments, "--dir", str(directory)]
    environment = os.environ | released_environment(released_program(RELEASE_WITHOUT_ARRAYS))
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


def commit_events(directory: Path, *, with_arrays: bool, checkpoint: bool = False) -> None:
    rows = build_events("a", [1])
    with lake.open(directory / "lake", create=True) as here:
        here.commit({"events": rows if with_arrays else rows.drop_columns(["wave", "spectrum"])})
        if checkpoint:
            here._commits.coordinator.write_checkpoint()


@pytest.mark.parametrize("checkpoint", [False, True], ids=["record", "checkpoint"])
def test_release_reads_pictures_and_asks_for_an_upgrade_from_the_first_array(tmp_path: Path, checkpoint: bool) -> None:
    commit_events(tmp_path, with_arrays=False, checkpoint=checkpoint)
    before = run_release(tmp_path, "query", COUNT, "--format", "csv")
    assert (before.returncode, before.stdout.split()[-1:]) == (0, ["2000"]), before.stderr
    commit_events(tmp_path, with_arrays=True, checkpoint=checkpoint)
    after = run_release(tmp_path, "query", COUNT)
    assert after.returncode != 0
    assert f"is in version 2 of edgewater-{'checkpoint' if checkpoint else 'transaction'}, {UPGRADE}" in after.stderr
    assert "Traceback" not in after.stderr


@pytest.mark.extended
def test_worker_of_the_release_stops_at_an_array_column_and_loses_no_row_by_its_upgrade(tmp_path: Path) -> None:
    commit_events(tmp_path, with_arrays=False)
    with embedded_services(tmp_path) as services, lake.open(tmp_path / "lake") as here:
        chain = Chain(services, tmp_path, ["dev-0"])
        worker = run_by(chain.products["worker"], released_program(RELEASE_WITHOUT_ARRAYS))
        try:
            chain.start()
            until(lambda: here.query("FROM readings LIMIT 1").dicts(), what="the first rows")
            commit_events(tmp_path, with_arrays=True)
            until(lambda: UPGRADE in worker.tail(), what="the worker to ask for an upgrade")
            assert "KeyError" not in worker.tail()
            worker.wait()
            run_by(worker, None).start()
            chain.drain()
            assert (landed := chain.wait_for_lake()).equal, landed
        finally:
            chain.stop()
