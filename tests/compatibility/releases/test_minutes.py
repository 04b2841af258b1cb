"""A release's choice of minutes as a view stands, and can be taken back. See `write_minutes_sample.py`."""

import pytest

from edgewater.cli.main import main
from tests.compatibility.releases.release_commands import query
from tests.compatibility.releases.samples import releases_with, unpacked
from tests.compatibility.releases.write_minutes_sample import MINUTES, STORED_MINUTES, append_temperature


@pytest.fixture(params=releases_with("minutes.tar.xz"), ids=lambda release: release.name)
def release(request):
    return request.param


def run_minutes(capsys, *words):
    assert main(["lake", "minutes", *words]) == 0
    return capsys.readouterr().out.strip()


def test_chosen_view_has_old_and_new_minutes_and_becomes_a_table_again(release, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(unpacked(release, "minutes", tmp_path))
    assert run_minutes(capsys, "--dir", "data") == "readings_1m is a view over readings"
    assert query(MINUTES) == STORED_MINUTES

    append_temperature(1, 40, 32.0)
    expected = [STORED_MINUTES[0], [1, 2, 62]]
    assert query(MINUTES) == expected
    assert "is a table" in run_minutes(capsys, "table", "--dir", "data")
    assert query(MINUTES) == expected


def test_view_of_a_lake_that_a_worker_created_is_still_left_to_the_worker(release, tmp_path, capsys):
    unpacked(release, "lake", tmp_path)
    assert run_minutes(capsys, "--dir", str(tmp_path)).endswith("until a worker needs to store the minutes")
