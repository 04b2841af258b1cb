"""Requests that are made on one host, and judged on another whose clock differs."""

import pytest

from edgewater.errors import RetryError
from edgewater_server.alarms.controls import tables
from lake.commits import open_commits
from tests.component.edgewater_server.alarms.test_control_loop import PUMP, Site

OWNER_CLOCKS = pytest.mark.parametrize("ahead_s", [180, -180], ids=["fast owner", "slow owner"])


@pytest.fixture
def site(tmp_path):
    with open_commits(tmp_path / "lake", create=True) as lake:
        site = Site(tmp_path, lake)
        site.start(PUMP)
        assert site.ask("on") == "accepted"
        yield site
        site.service.stop_threads()


def read_verdict(site, request_id):
    return tables.load_request(site.lake.snapshot(), request_id).verdict


@OWNER_CLOCKS
def test_off_stops_the_pump_whatever_the_clocks_say(site, ahead_s):
    site.run(*[10] * 5)

    assert site.ask("off", age_s=ahead_s) == "accepted"
    assert site.sent == ["on", "off"]


@OWNER_CLOCKS
@pytest.mark.parametrize("value", ["on", "auto"])
def test_other_values_are_refused_across_two_clocks(site, ahead_s, value):
    site.ask("off")

    assert site.ask(value, age_s=ahead_s) == "refused"
    assert (site.sent, site.view.source) == (["on", "off"], "user")


@pytest.mark.parametrize(("waited_s", "verdict"), [(15, "accepted"), (16, "refused")])
def test_off_expires_by_the_time_for_which_no_pass_has_run(site, waited_s, verdict):
    request_id = site.submit("off", age_s=180)
    site.run(waited_s)

    assert read_verdict(site, request_id) == verdict


def test_passes_that_fail_do_not_keep_an_off_new(site, monkeypatch):
    def refuse(*_):
        raise RetryError("the lake is full")

    request_id = site.submit("off")
    with monkeypatch.context() as patch:
        patch.setattr("edgewater_server.alarms.saved_state.SavedState.commit", refuse)
        for _ in range(3):
            with pytest.raises(RetryError):
                site.run(10)
    site.run(1)

    assert (read_verdict(site, request_id), site.sent) == ("refused", ["on"])


@pytest.mark.parametrize(("ahead_s", "verdict"), [(-180, "accepted"), (0, "accepted"), (180, "refused")])
def test_new_owner_refuses_only_an_off_that_may_be_old(site, ahead_s, verdict):
    site.service.close()
    request_id = site.submit("off", age_s=ahead_s)
    site.start()

    assert read_verdict(site, request_id) == verdict
    assert site.ask("off", age_s=ahead_s) == "accepted"
