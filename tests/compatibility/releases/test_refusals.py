"""A release's refused rows, `set_for` and offline control continue. See `write_refusals_sample.py`."""

import json
from pathlib import Path

import pytest

from tests.compatibility.releases.release_commands import query, wait_for_rows
from tests.compatibility.releases.samples import list_stack_cases, releases_with, running_up, unpacked
from tests.compatibility.releases.write_controls_sample import connect_plugs, publish_tank, wait_for_control
from tests.compatibility.releases.write_customers_sample import UP
from tests.compatibility.releases.write_refusals_sample import ANSWERS, CONTROLS, STORED_CONTROLS, serve_erp
from tests.support import forked
from tests.support.processes import edgewater
from tests.support.wait import until


@pytest.fixture(params=releases_with("refusals.tar.xz"), ids=lambda release: release.name, autouse=True)
def in_sample(request, tmp_path, monkeypatch):
    monkeypatch.chdir(unpacked(request.param, "refusals", tmp_path))


def run(*words):
    return forked.run(edgewater(*words), cwd=Path.cwd())


def test_refused_row_and_offline_control_are_read():
    assert query(ANSWERS) == [[False, 1], [True, 1]]
    assert query(CONTROLS) == STORED_CONTROLS

    views = json.loads(run("controls", "--json").stdout)
    assert {view["control"]: view["is_offline"] for view in views} == {"lamp": True, "pump": False}


@pytest.mark.parametrize("in_sample", list_stack_cases("refusals.tar.xz"), indirect=True)
def test_refused_row_is_reported_and_sent_again_and_the_time_of_set_for_has_run_out():
    with serve_erp() as (url, accepted), running_up(*UP, ERP_HOOK=url), connect_plugs() as commands:
        publish_tank("level", 1.5)
        wait_for_rows("SELECT count(*) FROM readings WHERE name = 'level'", [[2]])
        wait_for_control("pump", state="problem", wanted="off", reported="off")
        assert "which is its `set_for`" in run("controls").stdout
        assert set(commands["pump"]) == {"OFF"}

        until(lambda: "has refused 1 exported row" in run("status").stdout, what="the warning", poll_s=1)
        assert accepted == []
        assert run("alarms", "resend", "erp").returncode == 0
        wait_for_rows(ANSWERS, [[False, 2]])

    assert accepted == ["A-2"]
