"""The trial of a candidate revision on one device, with scripted functions."""

import math
import re

import msgspec
import pytest

from edge_agent.deployments.baseline import Baseline, CallCounts, Period
from edge_agent.deployments.trial import Trial
from edge_agent.deployments.trial_rules import binomial_tail
from edge_agent.functions.supervision.deployed_sources import DeploymentStatus, FunctionCounters
from edgewater.protocol.deployments import TrialOptions
from tests.support.trial_times import choose_delay_s

OPTIONS = TrialOptions()
HOUR = Period({"read": CallCounts(calls=3600, calls_with_rows=3600, rows=3600)}, 3600)
ERROR = "KeyError: 'temp' (boiler.py:21)"


def running(**functions: FunctionCounters) -> DeploymentStatus:
    return DeploymentStatus("running", functions=functions)


def timer(age_s: float, interval_s: float = 1.0, *, fails=False, silent=False, **more) -> FunctionCounters:
    calls = int(age_s / interval_s) + 1
    rows = 0 if fails or silent else calls
    return FunctionCounters(
        calls, calls * fails, calls_with_rows=rows, rows=rows, interval_s=interval_s, last_error=ERROR * fails, **more
    )


def works(age_s):
    return running(read=timer(age_s))


def raises(age_s):
    return running(read=timer(age_s, fails=True))


def is_silent(age_s):
    return running(read=timer(age_s, silent=True))


def does_not_load(_age_s):
    return DeploymentStatus("failed", load_error="SyntaxError: invalid syntax (boiler.py:3)")


def is_not_called(_age_s):
    return running(read=FunctionCounters())


def drive(trial, candidate, previous=works, *, connected=lambda trial, now_s: True, until_s=math.inf):
    """Observe until there is a verdict, and return the time. Each script gets the seconds since its switch."""
    now_s = switched_s = 0.0
    while now_s < until_s:
        ran_candidate = trial.runs_candidate
        trial.observe((candidate if ran_candidate else previous)(now_s - switched_s), connected(trial, now_s), now_s)
        if trial.verdict:
            break
        now_s += choose_delay_s(trial)
        if trial.runs_candidate != ran_candidate:
            switched_s = now_s
        assert now_s < 30 * 86400, "the trial does not end"
    return now_s


def test_working_candidate_passes_after_one_window_and_becomes_the_baseline():
    trial = Trial(OPTIONS, HOUR)
    assert drive(trial, works) == pytest.approx(120)
    assert (trial.verdict, trial.runs_candidate, trial.reason) == ("passed", True, "")
    assert trial.create_baseline().period.totals.rows == 121


@pytest.mark.parametrize(
    ("candidate", "reason"),
    [
        (raises, f"10 of 10 calls failed (before: 0 of 3,600): {ERROR}"),
        (
            is_silent,
            "no rows in 121 calls (before: 3,600 of 3,600 calls had rows); use --allow-silent if that is intended",
        ),
        (does_not_load, "the file does not load: SyntaxError: invalid syntax (boiler.py:3)"),
        (lambda age_s: running(read=timer(age_s, deaths=int(age_s > 50))), "its process ended"),
        (
            lambda age_s: running(read=timer(min(age_s, 4), hung=int(age_s / 30))),
            "4 of 9 calls failed (before: 0 of 3,600)",
        ),
        (
            lambda age_s: running(read=timer(age_s / 2, skipped=int(age_s / 2))),
            "60 of 121 calls were skipped because earlier calls took too long (before: 0 of 3,600)",
        ),
        (is_not_called, "no message in 2 min (before: 3,600 in 1 h 0 min); use --allow-silent if that is intended"),
        (
            lambda age_s: running(read=timer(age_s), new=timer(age_s, 3600, fails=True)),
            f"function new: 2 of 2 calls failed: {ERROR}",
        ),
    ],
)
def test_faulty_candidate_fails_after_three_strikes_with_a_reason(candidate, reason):
    trial = Trial(OPTIONS, HOUR)
    drive(trial, candidate)
    assert (trial.verdict, trial.strikes, trial.runs_candidate, trial.reason) == ("failed", 3, False, reason)


def test_candidate_that_cuts_the_link_fails():
    trial = Trial(OPTIONS, HOUR)
    drive(trial, works, connected=lambda trial, now_s: not trial.runs_candidate)
    assert (trial.verdict, trial.reason) == ("failed", "the broker was unreachable for 2 min of 2 min")


def test_short_trial_waits_for_the_uplink_to_reconnect_before_it_blames_the_environment():
    def connected(trial, now_s):
        return not trial.runs_candidate and trial.window is not None and now_s - trial.window.started_s > 20

    trial = Trial(TrialOptions(3), HOUR)
    drive(trial, works, connected=connected)
    assert trial.verdict == "failed"


def test_a_few_skipped_calls_pass():
    trial = Trial(OPTIONS, HOUR)
    drive(trial, lambda age_s: running(read=timer(age_s, skipped=5)))
    assert (trial.verdict, trial.strikes) == ("passed", 0)


def test_allow_silent_passes_a_candidate_without_rows():
    trial = Trial(TrialOptions(allow_silent=True), HOUR)
    drive(trial, is_silent)
    assert trial.verdict == "passed"


def measure(script, duration_s=1000):
    """Return the baseline of a revision that has run for this long."""
    baseline = Baseline()
    for now_s in range(0, duration_s + 1, min(5, duration_s)):
        baseline.observe(script(now_s), now_s)
    return baseline.period


def sensor(text_calls=lambda calls: 0, *, left_out_calls=lambda calls: 0, left_out_per_call=1, stream="readings"):
    """Return the script of a timer. The arguments give the number of odd calls among the first `calls`."""

    def script(age_s):
        counters = timer(age_s)
        texts = text_calls(counters.calls)
        counters.types = {f"{stream} co2 ppm number": counters.calls - texts, f"{stream} co2 ppm text": texts}
        counters.calls_with_left_out = left_out_calls(counters.calls)
        counters.left_out = left_out_per_call * counters.calls_with_left_out
        counters.left_out_reason = "{} is dict"
        return running(read=counters)

    return script


def always(calls):
    return calls


@pytest.mark.parametrize(
    ("previous", "candidate", "reason"),
    [
        (sensor(), sensor(always), "reading 'co2 ppm' changed from number to text in"),
        (sensor(always, stream="air"), sensor(stream="air"), "column 'co2 ppm' of air changed from text to number in"),
        (sensor(lambda calls: calls // 100), sensor(lambda calls: calls // 4), "calls (before: 10 of 1,000); use"),
        (sensor(), sensor(left_out_calls=always), "calls (before: 0 of 1,000): {} is dict"),
        (
            sensor(left_out_calls=always),
            sensor(left_out_calls=always, left_out_per_call=2),
            "2.0 values per call were left out (before: 1.0): {} is dict",
        ),
    ],
)
def test_changed_values_fail_a_candidate_unless_they_are_allowed(previous, candidate, reason):
    trial = Trial(OPTIONS, measure(previous))
    drive(trial, candidate, previous)
    assert (trial.verdict, trial.strikes) == ("failed", 3)
    assert reason in trial.reason
    assert trial.reason.endswith("; use --allow-changed-values if that is intended")

    trial = Trial(TrialOptions(allow_changed_values=True), measure(previous))
    drive(trial, candidate, previous)
    assert (trial.verdict, trial.strikes) == ("passed", 0)


@pytest.mark.parametrize(
    ("previous", "candidate", "window_s"),
    [
        pytest.param(sensor(), sensor(lambda calls: 1), 1, id="warms up for one call"),
        pytest.param(sensor(), sensor(lambda calls: min(calls, 30)), 120, id="warms up for 30 s"),
        pytest.param(sensor(), sensor(left_out_calls=lambda calls: min(calls, 30)), 120, id="is invalid for 30 s"),
        pytest.param(sensor(), sensor(lambda calls: int(calls > 100)), 120, id="has one late text"),
        pytest.param(sensor(lambda calls: calls // 10), sensor(lambda calls: calls // 10), 120, id="same rate"),
        pytest.param(sensor(lambda calls: calls * 2 // 3), sensor(), 120, id="both types were usual"),
        pytest.param(sensor(left_out_calls=always), sensor(left_out_calls=always), 120, id="same left-out value"),
        pytest.param(sensor(), sensor(always, stream="air"), 120, id="new stream"),
    ],
)
def test_odd_values_that_are_brief_or_not_new_pass(previous, candidate, window_s):
    trial = Trial(TrialOptions(window_s), measure(previous))
    drive(trial, candidate, previous)
    assert (trial.verdict, trial.windows) == ("passed", 0)


@pytest.mark.parametrize(("candidate_texts", "verdict"), [(300, "passed"), (math.inf, "failed")])
def test_candidate_may_warm_up_for_as_long_as_the_previous_revision_needs(candidate_texts, verdict):
    trial = Trial(OPTIONS, measure(sensor()))
    drive(trial, sensor(lambda calls: min(calls, candidate_texts)), sensor(lambda calls: min(calls, 300)))
    assert trial.verdict == verdict


def test_short_window_is_extended_until_a_changed_type_is_significant():
    trial = Trial(TrialOptions(2), measure(sensor(), duration_s=2))
    drive(trial, sensor(always), sensor())
    assert trial.verdict == "failed"


def test_first_revision_fails_if_every_value_is_left_out():
    def stores_nothing(age_s):
        calls = int(age_s) + 1
        return running(read=timer(age_s, left_out=calls, calls_with_left_out=calls, left_out_reason="{} is dict"))

    trial = Trial(OPTIONS, None)
    drive(trial, stores_nothing, lambda age_s: None)
    assert (trial.verdict, trial.reason.partition(";")[0]) == ("failed", "every value was left out: {} is dict")

    trial = Trial(OPTIONS, None)
    drive(trial, sensor(left_out_calls=always), lambda age_s: None)
    assert trial.verdict == "passed"


def test_baseline_of_an_earlier_release_does_not_claim_that_nothing_was_left_out():
    stored = b'{"newer":{"functions":{"read":{"calls":900,"calls_with_rows":900,"rows":900}},"duration_s":900}}'
    script = sensor(left_out_calls=always)
    trial = Trial(OPTIONS, msgspec.json.decode(stored, type=Baseline).period)
    drive(trial, script, script)
    assert (trial.verdict, trial.windows) == ("passed", 0)


def generator(yields_s=math.inf, cycle_s=math.inf):
    """Return the script of a generator that yields every second for the first `yields_s` of each cycle."""

    def script(age_s):
        cycles, phase_s = divmod(age_s, cycle_s)
        calls = int(min(phase_s, yields_s) + (cycles * yields_s if cycles else 0))
        pause_s = max(0.0, phase_s - yields_s)
        return running(read=FunctionCounters(calls, calls_with_rows=calls, continuous=True, pause_s=pause_s))

    return script


@pytest.mark.parametrize(("window_s", "yields_s"), [(120, 20), (120, 115), (5, 3)])
def test_generator_that_stops_yielding_fails_unless_silence_is_allowed(window_s, yields_s):
    trial = Trial(TrialOptions(window_s), measure(generator()))
    drive(trial, generator(yields_s), generator())
    assert trial.verdict == "failed"
    assert re.fullmatch(r"it has not yielded for .* \(before: 1,000 times in .*\); use --allow-silent .*", trial.reason)

    trial = Trial(TrialOptions(window_s, allow_silent=True), measure(generator()))
    drive(trial, generator(yields_s), generator())
    assert trial.verdict == "passed"


def test_generator_passes_if_its_predecessor_paused_as_long():
    bursts = generator(60, cycle_s=200)
    trial = Trial(OPTIONS, measure(bursts))
    assert drive(trial, bursts, bursts) == pytest.approx(120)
    assert (trial.verdict, trial.windows) == ("passed", 0)


def times_out(every_s):
    def script(age_s):
        counters = timer(age_s, timeouts=int(age_s / every_s))
        counters.failed = counters.timeouts
        return running(read=counters)

    return script


@pytest.mark.parametrize(
    ("previous", "candidate", "verdict"),
    [(times_out(30), times_out(30), "passed"), (works, times_out(30), "failed"), (works, times_out(100), "failed")],
)
def test_timeouts_are_compared_with_those_of_the_previous_revision(previous, candidate, verdict):
    trial = Trial(OPTIONS, measure(previous, 3500))
    drive(trial, candidate, previous)
    assert trial.verdict == verdict


@pytest.mark.parametrize(("calls_with_rows", "verdict"), [(36, "failed"), (3, "passed")])
def test_window_is_extended_for_rare_rows_only_if_tenfold_can_tell(calls_with_rows, verdict):
    trial = Trial(OPTIONS, Period({"read": CallCounts(calls=3600, calls_with_rows=calls_with_rows)}, 3600))
    ended_s = drive(trial, is_silent)
    assert trial.verdict == verdict
    assert (ended_s == pytest.approx(120)) == (verdict == "passed")


def test_outage_that_hits_both_revisions_gives_no_strike_and_the_candidate_passes_later():
    def recovers(age_s):
        counters = timer(age_s)
        counters.failed = min(counters.calls, 600)
        return running(read=counters)

    trial = Trial(OPTIONS, HOUR)
    ended_s = drive(trial, lambda age_s: works(age_s) if trial.windows else raises(age_s), recovers)
    assert (trial.verdict, trial.strikes) == ("passed", 0)
    assert ended_s > 600 + 120


@pytest.mark.parametrize("options", [TrialOptions(3), None])
def test_trial_is_inconclusive_if_neither_revision_loads(options):
    trial = Trial(options, HOUR)
    drive(trial, does_not_load, does_not_load)
    assert (trial.verdict, trial.strikes, trial.runs_candidate) == ("inconclusive", 0, False)
    assert trial.reason.startswith("no verdict in 8 windows; the last: the file does not load")


@pytest.mark.parametrize(("candidate", "verdict"), [(works, "passed"), (raises, "inconclusive")])
def test_candidate_for_a_broken_revision_passes_only_if_it_works(candidate, verdict):
    trial = Trial(OPTIONS, Period({"read": CallCounts(calls=3600, failed=3600)}, 3600))
    drive(trial, candidate, raises)
    assert trial.verdict == verdict


def test_candidate_that_nobody_calls_says_what_it_waits_for_and_is_inconclusive_after_a_day():
    trial = Trial(OPTIONS, Period())
    drive(trial, is_not_called, until_s=600)
    assert trial.reason == "the trial needs 3 calls; deploy with --now to skip it"
    trial = Trial(OPTIONS, Period())
    assert drive(trial, is_not_called) == pytest.approx(86400, rel=0.01)
    assert trial.verdict == "inconclusive"


@pytest.mark.parametrize(
    ("candidate", "verdict"), [(is_silent, "passed"), (is_not_called, "passed"), (raises, "failed")]
)
def test_first_revision_fails_only_if_every_call_fails(candidate, verdict):
    trial = Trial(OPTIONS, None)
    assert drive(trial, candidate, lambda age_s: None) < 3600
    assert trial.verdict == verdict


@pytest.mark.parametrize(("candidate", "verdict"), [(raises, "passed"), (does_not_load, "failed")])
def test_without_options_the_file_only_has_to_load(candidate, verdict):
    trial = Trial(None, HOUR)
    assert drive(trial, candidate, connected=lambda trial, now_s: False) < 10
    assert trial.verdict == verdict


@pytest.mark.parametrize("status", [None, DeploymentStatus("switching"), DeploymentStatus("loading")])
def test_window_does_not_start_before_the_candidate_runs(status):
    trial = Trial(None, HOUR)
    assert not trial.observe(status, True, 0)
    assert not trial.observe(status, True, 1000)
    assert trial.window is None


def test_candidate_that_restarts_the_device_fails_from_its_stored_state():
    trial = Trial(OPTIONS, HOUR)
    for _ in range(3):
        assert trial.runs_candidate
        trial = msgspec.json.decode(msgspec.json.encode(trial), type=Trial)
        trial.record_restart()
        trial.record_restart()  # A restart during the control window does not count.
        assert not trial.runs_candidate
        assert not trial.observe(works(0), True, 5)
        assert trial.observe(works(120), True, 125)
    assert (trial.verdict, trial.windows) == ("failed", 3)
    assert trial.reason == "the agent or the device restarted while it ran"


@pytest.mark.parametrize(("events", "trials", "rate"), [(3, 3, 0.2), (2, 120, 0.001), (50, 120, 0.3), (1, 1, 0.5)])
def test_binomial_tail_equals_the_sum_of_its_terms(events, trials, rate):
    terms = (math.comb(trials, k) * rate**k * (1 - rate) ** (trials - k) for k in range(events, trials + 1))
    assert binomial_tail(events, trials, rate) == pytest.approx(sum(terms))


@pytest.mark.parametrize(("interval_s", "calls"), [(1, range(1800, 3601)), (3600, range(30, 61))])
def test_baseline_keeps_the_last_hour_or_30_calls_and_is_rarely_saved(interval_s, calls):
    baseline = Baseline()
    times_s = range(0, 100 * 3600, 300)
    saves = sum(baseline.observe(running(read=timer(now_s, interval_s)), now_s) for now_s in times_s)
    assert baseline.period.totals.calls in calls
    assert 0 < saves <= 200


@pytest.mark.parametrize(("age_s", "now_s"), [(0, 1110), (200, 5), (200, 9000)])
def test_baseline_skips_the_gap_when_counters_or_the_clock_start_again(age_s, now_s):
    baseline = Baseline()
    baseline.observe(works(0), 1000)
    baseline.observe(works(100), 1100)
    baseline = msgspec.json.decode(msgspec.json.encode(baseline), type=Baseline)
    baseline.observe(works(age_s), now_s)
    baseline.observe(works(age_s + 10), now_s + 10)
    assert (baseline.period.totals.calls, baseline.period.duration_s) == (110, 110)
