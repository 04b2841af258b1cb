"""Simulate a device whose clock is behind, and which can ask its CA for the time. Rows hold their true time."""

import itertools
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from edge_agent.clock.ca_time import INTERVAL_S, UNSURE_INTERVAL_S, CaTime
from edge_agent.clock.correction import ClockCorrector, create_clock_corrector, read_corrected_time_s
from edge_agent.spool.inspection import find_spool_folders
from edge_agent.spool.spool import Spool
from edgewater.errors import RetryError
from edgewater.system.wall_clock.sync_check import EARLIEST_US, ClockEvidence
from edgewater.tls.enrollment_messages import TimeAnswer
from tests.support.cases import extended_except
from tests.support.fakes.clock_harness import DAY_S, JITTER_US, WAIT_S, ClockHarness
from tests.support.faults.unset_clock import classify_timestamps

DAY_US = DAY_S * 1_000_000


class ImmediateCaTime(CaTime):
    """Waits for each request, so that a seed repeats its run."""

    def poll(self, now_s: float, *, is_online: bool) -> None:
        super().poll(now_s, is_online=is_online)
        if self._thread is not None:
            self._thread.join()


class Site(ClockHarness):
    is_ca_reachable = True
    is_ca_unsure = False
    ca_ahead_us = 0
    issued_us = EARLIEST_US

    def clock_keeper(self, spool: Spool) -> ClockCorrector | None:
        ca_time = ImmediateCaTime(self._fetch_time, self.clocks.since_boot_us, self.issued_us)
        return create_clock_corrector(spool, self.clocks, WAIT_S, ca_time)

    def _fetch_time(self) -> TimeAnswer:
        if not self.is_ca_reachable:
            raise RetryError("the CA does not answer")
        return TimeAnswer(self.clock.time_us() + self.ca_ahead_us, self.is_ca_unsure)

    def boot(self, lag_us: int, **evidence: int) -> None:
        self.device.kill()
        self.clocks.reboot()
        self.clocks.off_us = -lag_us
        self.clocks.hardware = replace(ClockEvidence(), **evidence)
        self.device.open()

    def measure_and_send(self, seconds: float = 2.5) -> Counter[str]:
        """Measure three rows, let the time pass, and classify all rows that have arrived."""
        self.append(self.device)
        self.hand_over(self.device)
        self.run_for(seconds)
        return classify_timestamps(self.bridge.accepted.values(), 2 * JITTER_US)


@pytest.fixture
def site(tmp_path: Path, seed: int) -> Iterator[Site]:
    with closing(Site(tmp_path, seed)) as site:
        site.faults = 0.0
        yield site


@pytest.mark.parametrize("number", extended_except(range(6), 0, 4))
def test_each_row_arrives_once_and_no_wrong_time_is_unflagged_under_faults(tmp_path, seed, number) -> None:
    with closing(Site(tmp_path, seed + number)) as site:
        site.is_ca_unsure = number >= 4
        for _ in range(250):
            if site.random.random() < 0.05:
                site.is_ca_reachable = not site.is_ca_reachable
            site.step()
        site.is_ca_reachable = True
        site.kill(site.device)
        site.finish()

        ledger, promised = site.ledgers()
        assert {position: ledger[position] for position in promised} == site.bridge.accepted
        site.check_rows()
        assert classify_timestamps(site.bridge.accepted.values(), 2 * JITTER_US, site.clocks.boot).total()


@pytest.mark.parametrize("service", [False, True])
@pytest.mark.parametrize("lag_days", [3, 55 * 365])
def test_rows_are_right_after_a_day_a_restart_without_the_ca_and_a_late_time_server(site, service, lag_days) -> None:
    site.boot(lag_days * DAY_US, service=service)
    assert site.measure_and_send() == {"right": 3}
    assert site.device.sender.status.last_error == ""

    site.clock.advance(DAY_S)
    assert site.measure_and_send() == {"right": 6}

    site.is_ca_reachable = False
    site.kill(site.device)
    assert site.measure_and_send() == {"right": 9}

    site.clocks.set()
    assert site.measure_and_send() == {"right": 12}
    assert site.clocks.used_offset_us is None


@pytest.mark.parametrize("source", ["battery", "service", "host"])
def test_reliable_clock_is_not_overruled_by_a_ca_that_is_ahead(site: Site, source: str) -> None:
    site.ca_ahead_us = 30 * DAY_US
    site.boot(0, battery_us=site.clock.time_us() if source == "battery" else 0)
    site.clocks.synchronised = source == "service"
    site.clocks.has_synchronized_host = source == "host"
    assert site.measure_and_send() == {"right": 3}


def test_doctor_reads_the_true_time_from_the_spool_only_while_rows_are_corrected(site: Site, tmp_path: Path) -> None:
    site.boot(3 * DAY_US)
    assert site.measure_and_send() == {"right": 3}
    (spool,) = find_spool_folders(tmp_path)
    assert read_corrected_time_s(spool, site.clocks) == pytest.approx(site.clock.time_us() / 1e6, abs=1)

    site.clocks.set()
    assert read_corrected_time_s(spool, site.clocks) is None


def test_plausible_clock_is_trusted_without_a_warning_if_only_the_ca_is_down(site: Site) -> None:
    site.is_ca_reachable = False
    site.boot(0)
    assert site.device.sender.clock_corrector.problem == ""
    assert site.measure_and_send(WAIT_S + 1) == {"right": 3}


def test_rows_from_before_the_certificate_are_flagged_and_stay_so_once_sent(site: Site) -> None:
    site.is_ca_reachable = False
    site.issued_us = site.clock.time_us()
    site.boot(3 * DAY_US)
    assert site.measure_and_send(WAIT_S + 1) == {"marked": 3}

    site.is_ca_reachable = True
    site.run_for(10)
    assert site.measure_and_send() == {"corrected": 3, "right": 3}


def test_small_lag_is_corrected_only_after_the_time_service_had_its_chance(site: Site) -> None:
    site.boot(30_000_000, service=True)
    assert not site.measure_and_send(WAIT_S - 1)
    assert site.measure_and_send() == {"right": 6}


def test_correction_follows_a_ca_whose_clock_was_repaired(site: Site) -> None:
    site.ca_ahead_us = DAY_US
    site.boot(3 * DAY_US)
    site.run_for(1)

    site.ca_ahead_us = 0
    site.clock.advance(INTERVAL_S)
    site.run_for(1)
    assert site.measure_and_send() == {"right": 3}


@pytest.mark.parametrize("service", [False, True])
def test_device_that_shared_the_cas_wrong_time_is_right_a_minute_after_the_ca(site: Site, service: bool) -> None:
    site.ca_ahead_us, site.is_ca_unsure = -DAY_US, True
    site.boot(DAY_US, service=service)
    site.run_for(WAIT_S + 1)

    site.ca_ahead_us, site.is_ca_unsure = 0, False
    site.clock.advance(UNSURE_INTERVAL_S)
    site.run_for(1)
    assert site.measure_and_send() == {"right": 3}


def test_device_keeps_a_sure_time_when_the_ca_reboots_with_an_old_one(site: Site) -> None:
    site.boot(3 * DAY_US)
    site.run_for(1)

    site.ca_ahead_us, site.is_ca_unsure = -DAY_US, True
    site.clock.advance(INTERVAL_S)
    site.run_for(1)
    assert site.measure_and_send() == {"right": 3}


def test_unsure_ca_delays_no_row_and_causes_no_further_writes(site: Site, tmp_path: Path, monkeypatch) -> None:
    site.is_ca_unsure = True
    site.boot(0)
    assert site.measure_and_send() == {"right": 3}
    assert read_corrected_time_s(*find_spool_folders(tmp_path), site.clocks) is None

    monkeypatch.setattr(Spool, "write_properties", lambda _, values: pytest.fail(f"wrote {values}"))
    site.clock.advance(UNSURE_INTERVAL_S)
    site.run_for(2)


def test_requests_to_a_ca_that_stays_unsure_back_off_to_the_usual_interval() -> None:
    asked_at_s = []

    def fetch_time() -> TimeAnswer:
        asked_at_s.append(now_s)
        return TimeAnswer(EARLIEST_US, is_unsure=True)

    ca_time = ImmediateCaTime(fetch_time, lambda: 0, EARLIEST_US)
    for now_s in range(0, 2 * DAY_S, 10):
        ca_time.poll(now_s, is_online=True)

    waits_s = [later - earlier for earlier, later in itertools.pairwise(asked_at_s)]
    assert (waits_s[0], waits_s[-1]) == (60, INTERVAL_S)
    assert sum(at_s < DAY_S for at_s in asked_at_s) <= 31
