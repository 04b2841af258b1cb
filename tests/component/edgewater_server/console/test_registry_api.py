"""The form Details replaces only what its user saw, and says what cannot have the intended effect."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pyarrow as pa
import pytest

from edgewater.errors import RejectError
from edgewater_server.console.registry_api import ChangedMeanwhileError, save_details
from lake.commits import open_commits
from lake.devices.registry import read_registry, update_registry
from tests.support.data.lake_rows import readings

CHILD = "gw~pump"
ENTRIES = {"*": {"temperature.high": "5"}, "gw": {"site": "north"}, CHILD: {"owner": "Ada"}}


@pytest.fixture
def commits(tmp_path):
    with open_commits(tmp_path / "lake", create=True) as opened:
        rows = readings(2, device=CHILD, names=["temperature"])
        stream = rows.select(["device", "epoch", "seq", "ts"]).append_column("rms", pa.array([1.0, 2.0]))
        opened.write({"readings": rows, "vibration": stream})
        update_registry(opened, ENTRIES, datetime.now(UTC))
        yield opened


@pytest.fixture
def save(tmp_path, commits):
    return lambda values, seen=None: save_details(tmp_path, commits, CHILD, values, seen or {}, share_history=False)


def read_own(commits):
    return read_registry(commits.snapshot())[CHILD].values


def test_value_that_differs_from_the_seen_one_refuses_the_whole_change(commits, save):
    with pytest.raises(ChangedMeanwhileError) as refusal:
        save({"owner": "Ben", "name": "Pump", "site": "south"}, {"owner": "", "name": "", "site": "north"})

    assert refusal.value.current == {"owner": "Ada"}
    assert read_own(commits) == {"owner": "Ada"}


def test_repeated_change_succeeds_although_its_value_is_stored_in_another_spelling(commits, save):
    for _ in range(2):
        assert save({"expected": "False", "owner": ""}, {"expected": "", "owner": "Ada"}) == []

    assert read_own(commits) == {"expected": "no"}


def test_only_one_of_simultaneous_changes_of_a_value_is_stored(commits, save):
    with ThreadPoolExecutor(4) as threads:
        outcomes = {name: threads.submit(save, {"owner": name}, {"owner": "Ada"}) for name in "abcd"}

    assert [name for name, outcome in outcomes.items() if not outcome.exception()] == [read_own(commits)["owner"]]


def test_low_limit_above_an_inherited_high_one_is_refused_unless_both_change(commits, save):
    with pytest.raises(RejectError, match=r"temperature\.low=10 is above temperature\.high=5"):
        save({"temperature.low": "10"})
    assert save({"temperature.low": "10", "temperature.high": "20", "label.low": "b", "label.high": "a"}) == []
    with pytest.raises(RejectError, match="is above"):
        save({"temperature.high": ""})

    assert read_own(commits)["temperature.high"] == "20"


def test_clearing_an_inherited_value_names_its_source(save):
    site, limit = save({"site": "", "temperature.high": "", "owner": ""})

    assert site.startswith("site is 'north', which is set for its gateway gw.")
    assert limit.startswith("temperature.high is '5', which is set for all devices")


def test_only_a_reading_that_does_not_exist_gets_a_warning(save):
    keys = ["temprature.unit", "temperature.unit", "rms.unit", "vibration.rms.unit", "label.unit"]

    (warning,) = save(dict.fromkeys(keys, "x") | {"gone.unit": ""})

    assert "'temprature'" in warning
    assert "did you mean 'temperature'?" in warning


def test_new_reading_gets_a_warning_although_it_resembles_no_other(save):
    (warning,) = save({"flow.unit": "l/s"})

    assert "'flow', which no device has sent yet" in warning
