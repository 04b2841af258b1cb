"""Test the thresholds that a standby gives the worker of its own host."""

import msgspec
import pytest

from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.definition.rules_file import RulesFile
from edgewater_server.alarms.thresholds.worker_thresholds import StandbyThresholds, share_thresholds
from lake.commits import open_commits
from lake.devices.registry import update_registry

RULE = '[[alarms]]\nname = "hot"\nreading = "temperature"\nabove = {}\nto = []\n'


class Standby:
    def __init__(self, folder, lake):
        self.folder = folder
        self.lake = lake
        self.is_standby = True
        (folder / "run").mkdir()
        self.edit(80)
        self._thresholds = StandbyThresholds(folder, lake, lambda: self.rules, lambda: self.is_standby)

    def edit(self, limit):
        (self.folder / "rules.toml").write_text(RULE.format(limit))
        self.rules = RulesFile(self.folder / "rules.toml", ManualClock(0)).rules

    def check(self):
        """Return what the worker reads afterwards."""
        self._thresholds.check()
        return msgspec.msgpack.decode((self.folder / "run" / "alarms.thresholds").read_bytes())["temperature"]


@pytest.fixture
def standby(tmp_path):
    with open_commits(tmp_path / "lake", create=True) as lake:
        yield Standby(tmp_path, lake)


def test_worker_follows_edits_of_the_rules_and_of_the_registry(standby):
    assert standby.check()["limits"] == [80]

    standby.edit(70)
    assert standby.check()["limits"] == [70]

    standby.edit('"high"')
    assert standby.check()["by_device"] == {}
    update_registry(standby.lake, {"boiler": {"temperature.high": "60"}}, read_utc(standby.lake.clock))
    assert standby.check()["by_device"] == {"boiler": [60]}


def test_file_is_left_to_the_owner_and_written_again_after_its_term(standby):
    standby.check()
    earlier_rules = standby.rules
    standby.is_standby = False
    standby.edit(70)
    share_thresholds(standby.folder, standby.rules, {})
    standby.rules = earlier_rules
    assert standby.check()["limits"] == [70]

    standby.is_standby = True
    assert standby.check()["limits"] == [80]
