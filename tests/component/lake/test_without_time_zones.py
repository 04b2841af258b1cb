"""A minimal system has no time zones in /usr/share. Arrow looks only there, and needs them even to convert UTC."""

import subprocess

import pytest

from lake.commits import open_commits
from tests.support.data.lake_rows import readings
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.required import requires
from tests.support.wait import DEADLINE_S

WITHOUT_ZONES = ("unshare", "--mount", "sh", "-c", 'mount -t tmpfs tmpfs /usr/share && exec "$@"', "sh")
COMMANDS = {
    "query": ("query", "SELECT minute, device, count FROM readings_1m ORDER BY ALL", "--format", "csv"),
    "selector": ("devices", "set", "pump-*", "site=north"),
}


@pytest.mark.parametrize("name", COMMANDS)
def test_lake_with_minutes_as_a_view_is_read_without_the_systems_time_zones(tmp_path, name):
    requires("small-disk")
    with open_commits(tmp_path, create=True) as commits:
        commits.write({"readings": readings(4, device="pump-7")})
    assert run(edgewater("lake", "minutes", "view", "--dir", tmp_path)).returncode == 0
    command = edgewater(*COMMANDS[name], "--dir", tmp_path)

    output = subprocess.check_output([*WITHOUT_ZONES, *command], text=True, timeout=DEADLINE_S)

    assert "pump-7" in output
    assert output == run(command).stdout
