"""Test that `processes=` divides each kind of step under `edgewater up`, through a kill and an edit."""

import os
import signal
from pathlib import Path

import pytest

from edgewater.status.decoding import load_status
from edgewater.status.jobs import WorkerStatus
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.scoring_site import STEPS, ScoringSite, run_scoring_site
from tests.support.wait import until

pytestmark = pytest.mark.timeout(600)


def read_pids(site: ScoringSite) -> set[int]:
    statuses = [load_status(site.run_dir, name, WorkerStatus) for name in ("worker-scoring", "worker-scoring+2")]
    return {status.pid for status in statuses if status}


def send_until_both_work(site: ScoringSite, kinds: list[str], ended: set[int]) -> set[int]:
    """Return the ids of the job's two processes, once both have run each step and all rows have their results."""
    until(lambda: len(read_pids(site) - ended) == 2, what="two processes")
    pids = read_pids(site)

    def have_both_worked() -> bool:
        site.send(200)
        until(lambda: all(site.count(kind) >= site.count("readings") for kind in kinds), what="results", poll_s=0.2)
        return all(pids <= {call.pid for call in site.read_calls(kind)} for kind in kinds)

    until(have_both_worked, what="calls in both processes")
    return pids


def test_two_processes_divide_a_stored_step(tmp_path: Path) -> None:
    with run_scoring_site(tmp_path) as site:
        site.save_job(["stored"], 2)
        send_until_both_work(site, ["stored"], set())
        assert site.read_scores("stored") == [*range(site.count("readings"))]
        assert "worker-scoring+2" in run(edgewater("status", "--json", "--dir", tmp_path / "data")).stdout


@pytest.mark.extended
def test_each_row_has_one_result_after_a_kill_and_an_edit_reaches_both_processes(tmp_path: Path) -> None:
    kinds = [*STEPS]
    with run_scoring_site(tmp_path) as site:
        site.save_job(kinds, 2, row_cpu_s=0.002)
        killed = max(send_until_both_work(site, kinds, set()))
        site.send(2000)
        os.kill(killed, signal.SIGKILL)
        pids = send_until_both_work(site, kinds, {killed})
        before = site.count("readings")
        for kind in kinds:
            assert site.read_scores(kind) == [*range(before)]

        site.save_job(kinds, 2, factor=-1)
        send_until_both_work(site, kinds, pids)
        for kind in kinds:
            assert site.read_scores(kind)[before:] == [-value for value in range(before, site.count("readings"))]
