"""Controls whose function cannot be reached by the check of its run."""

from concurrent.futures import Future

import pytest

from edgewater_server.alarms.controls.transport import RunResult
from lake.commits import open_commits
from tests.component.edgewater_server.alarms.test_control_loop import LOW, PUMP, Site


class AgentSite(Site):
    is_unplugged = False

    def start_run_check(self, control, device):
        future = Future()
        future.set_result(RunResult(error="no answer") if self.is_unplugged else RunResult(self.function_run))
        return future

    def start_and_unplug(self, by):
        self.start(PUMP + LOW)
        if by == "person":
            self.ask("on")
        else:
            self.measure("tank", "level", 1)
        assert (self.sent, self.view.state) == (["on"], "confirmed")
        self.sent.clear()
        self.is_unplugged = True
        self.run(30, 0)


@pytest.fixture
def site(tmp_path):
    with open_commits(str(tmp_path / "lake"), create=True) as lake:
        yield AgentSite(tmp_path, lake)


@pytest.mark.parametrize("by", ["person", "alarm"])
def test_failed_check_means_offline_across_a_restart_and_sends_nothing(site, by):
    site.start_and_unplug(by)
    assert (site.view.state, site.view.detail) == ("waiting", "the device is offline")
    assert site.list_notices() == ["control pump cannot check that its function still runs: well (no answer)"]

    site.service.close()
    site.start()
    assert site.view.is_offline
    site.run(120, 0)
    assert site.list_problems() == ["control:pump/well:offline"]

    site.is_unplugged = False
    site.run(10, 0, 0)
    assert (site.sent, site.view.state, site.view.wanted, site.list_problems()) == ([], "confirmed", "on", [])


@pytest.mark.parametrize(("by", "sent"), [("person", "off"), ("alarm", "on")])
def test_new_run_after_a_failed_check_is_a_return(site, by, sent):
    site.start_and_unplug(by)
    site.is_unplugged, site.function_run = False, "second"
    site.run(10, 0, 0, 0)
    assert (site.sent, site.view.state == "waiting") == ([sent], False)


def test_call_that_succeeds_ends_offline(site):
    site.start_and_unplug("person")
    site.is_unplugged = False
    site.ask("off")
    assert (site.sent, site.view.state) == (["off"], "confirmed")
