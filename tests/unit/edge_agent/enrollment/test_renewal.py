"""Certificate renewal in a running agent: its schedule and its warnings."""

import os
import random
from pathlib import Path

import pytest

from edge_agent.enrollment.renewal import CertificateRenewer
from edgewater.errors import EdgewaterError, RetryError, StopError
from edgewater.system.clock import ManualClock
from edgewater.tls.certificate import CertificateInfo
from edgewater.tls.identity import read_certificate_info
from edgewater.tls.identity_files import RENEWAL
from tests.support.fakes.identities import DAY_S, LIFE_S, TestedAuthority
from tests.support.wait import until


class Bench:
    """A renewer for the device pump-7. `answer` controls whether the fake CA issues certificates or fails."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.place = TestedAuthority(directory)
        self.clock = ManualClock(self.place.now_s * 1_000_000)
        self.directory = self.place.identity(directory / "identity", "pump-7")
        self.answer: EdgewaterError | None = None
        self.asked_s: list[float] = []
        self.upkeep = CertificateRenewer(self.directory, self.clock, random.Random(seed), self.renew)

    def renew(self, directory: Path) -> CertificateInfo:
        self.asked_s.append(self.clock.monotonic_s())
        if self.answer is not None:
            raise self.answer
        certificate = self.place.renew((directory / "certificate.pem").read_text()).certificate
        if certificate:
            (directory / "certificate.pem").write_text(certificate)
        return read_certificate_info(directory)

    def run(self, seconds: float, step_s: float = 3600, *, connected: bool = True) -> int:
        """Advance the clock, and return how often the certificate changed."""
        changes = 0
        for _ in range(int(seconds / step_s)):
            self.clock.advance(step_s)
            self.place.now_s = self.clock.time_us() // 1_000_000
            changes += self.upkeep.poll(connected)
            thread = self.upkeep._thread
            until(lambda thread=thread: thread is None or not thread.is_alive())
        return changes


@pytest.fixture
def bench(tmp_path: Path, seed: int) -> Bench:
    return Bench(tmp_path, seed)


def test_renewer_checks_daily_and_renews_at_two_thirds_of_the_lifetime(bench: Bench) -> None:
    assert bench.run(59 * DAY_S) == 0
    assert 55 <= len(bench.asked_s) <= 61, "it is polled once an hour here"
    assert bench.run(2 * DAY_S) == 1
    assert bench.upkeep.holder.until_s > bench.place.now_s + LIFE_S - 2 * DAY_S
    assert bench.upkeep.problem == ""


def test_unreachable_ca_is_retried_with_backoff_and_reported_before_expiry(bench: Bench) -> None:
    bench.answer = RetryError("the authority does not answer")
    bench.run(3600, 10)
    pauses = [after - before for before, after in zip(bench.asked_s, bench.asked_s[1:], strict=False)]
    assert 3 <= len(pauses) <= 12
    assert pauses[-1] > pauses[0]
    assert bench.upkeep.status()["last_error"] == "the authority does not answer"
    assert bench.upkeep.problem == ""
    bench.run(75 * DAY_S, 3600 * 6)
    assert "ends on 2027-04-15" in bench.upkeep.problem
    assert "the authority does not answer" in bench.upkeep.problem
    bench.run(15 * DAY_S, 3600 * 6)
    assert "edgewater enroll pump-7" in bench.upkeep.problem


def test_disconnect_triggers_a_check_and_revocation_is_reported_immediately(bench: Bench) -> None:
    bench.run(120, 1)
    bench.answer = StopError("the certificate of pump-7 was revoked")
    before = len(bench.asked_s)
    bench.run(62, 1, connected=False)
    assert len(bench.asked_s) > before
    assert bench.upkeep.problem == "the certificate of pump-7 was revoked"


def test_externally_replaced_certificate_is_detected_and_clears_the_problem(bench: Bench) -> None:
    bench.answer = StopError("revoked")
    bench.run(62, 1)
    assert bench.upkeep.problem == "revoked"
    bench.place.now_s += 5
    bench.place.identity(bench.directory, "pump-7")
    assert bench.upkeep.poll(True)
    assert bench.upkeep.problem == ""
    bench.place.identity(bench.directory, "pump-8")
    assert not bench.upkeep.poll(True)
    assert "is the identity of pump-8 now; start the agent again" in bench.upkeep.problem


def test_device_that_starts_with_an_expired_certificate_asks_within_seconds_until_it_is_renewed(bench: Bench) -> None:
    (bench.directory / RENEWAL).touch()
    bench.clock.advance(365 * DAY_S)
    bench.upkeep = CertificateRenewer(bench.directory, bench.clock, random.Random(0), bench.renew)
    bench.answer = RetryError("no network")
    bench.run(7, 1, connected=False)
    assert (
        bench.upkeep.problem
        == "the certificate of pump-7 expired on 2027-04-15 08:00 UTC and is not renewed: no network"
    )

    bench.answer = None
    assert bench.run(62, 1, connected=False) == 1
    assert bench.upkeep.problem == ""


def wake(bench: Bench, after_s: float) -> CertificateRenewer:
    """Let a device sleep, and start it for a single run."""
    bench.clock.advance(after_s)
    bench.place.now_s = bench.clock.time_us() // 1_000_000
    renewer = CertificateRenewer(bench.directory, bench.clock, random.Random(0), bench.renew)
    renewer.renew_if_due()
    return renewer


def test_hourly_single_runs_ask_once_a_day_and_renew_in_time(bench: Bench) -> None:
    (bench.directory / RENEWAL).touch()
    os.utime(bench.directory / RENEWAL, (bench.place.now_s, bench.place.now_s))
    for _ in range(3 * 24):
        wake(bench, 3600)
    assert len(bench.asked_s) == 3
    assert wake(bench, 56.5 * DAY_S).holder.until_s < bench.place.now_s + LIFE_S / 2
    assert wake(bench, 0.6 * DAY_S).holder.until_s == bench.place.now_s + LIFE_S


def test_single_run_after_a_year_renews_before_it_connects(bench: Bench) -> None:
    (bench.directory / RENEWAL).touch()
    assert wake(bench, 365 * DAY_S).holder.until_s == bench.place.now_s + LIFE_S


def test_single_run_that_cannot_reach_the_ca_leaves_the_contact_due(bench: Bench) -> None:
    (bench.directory / RENEWAL).touch()
    bench.answer = RetryError("no network")
    assert wake(bench, 2 * DAY_S).last_error == "no network"
    bench.answer = None
    for _ in range(2):
        assert wake(bench, 60).last_error == ""
    assert len(bench.asked_s) == 2


def test_requested_contact_comes_within_a_minute_and_only_once(bench: Bench) -> None:
    bench.run(120, 5)
    bench.asked_s.clear()
    bench.upkeep.request_contact()
    bench.run(60, 5)
    assert len(bench.asked_s) == 1
    bench.run(3600, 60)
    assert len(bench.asked_s) == 1


def test_requests_of_many_devices_are_spread_over_a_minute(bench: Bench) -> None:
    delays_s = []
    for seed in range(12):
        bench.upkeep = CertificateRenewer(bench.directory, bench.clock, random.Random(seed), bench.renew)
        bench.run(120, 60)
        requested_s = bench.clock.monotonic_s()
        bench.upkeep.request_contact()
        bench.run(60, 5)
        delays_s.append(bench.asked_s[-1] - requested_s)
    assert 0 < min(delays_s) <= 20
    assert 40 <= max(delays_s) <= 60


def test_request_during_a_contact_is_deferred_by_ten_minutes_and_not_dropped(bench: Bench) -> None:
    bench.run(120, 5)
    bench.asked_s.clear()
    bench.upkeep.request_contact()
    while not bench.asked_s:
        bench.run(5, 5)

    bench.upkeep.request_contact()  # The renewer has not yet seen the end of that contact.
    bench.run(3600, 5)
    first_s, second_s = bench.asked_s
    assert 600 <= second_s - first_s <= 660


@pytest.mark.parametrize("answer", [None, StopError("revoked")], ids=["answered", "refused"])
def test_constant_requests_add_one_contact_in_ten_minutes(bench: Bench, answer: EdgewaterError | None) -> None:
    bench.answer = answer
    bench.run(3 * DAY_S)  # A backoff has grown to hours by then.
    bench.asked_s.clear()
    for _ in range(360):
        bench.upkeep.request_contact()
        bench.run(10, 10)
    assert 6 <= len(bench.asked_s) <= 7
