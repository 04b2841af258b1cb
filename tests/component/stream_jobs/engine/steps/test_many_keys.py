"""Test that a step's work for a row does not depend on the number of its keys."""

import random
from collections import Counter

import pytest

from stream_jobs.engine.steps import feeding, step_share
from stream_jobs.engine.steps.key_indexes import KeyQueue
from stream_jobs.engine.steps.step_input import StepInput
from tests.support.data.keyed_steps import TOTALS, Totals, catch_up

KEYS = 120


def send_one_row_for_each_key(harness):
    harness.commit([row for number in range(KEYS) for row in harness.make_rows(number, device=f"d{number}")])


@pytest.mark.parametrize("restarts", [False, True])
def test_part_of_a_backlog_concerns_only_the_keys_with_rows_in_it(harness, monkeypatch, restarts):
    monkeypatch.setattr(feeding, "PART_ROWS", 20)
    key_counts = []

    def feed(self, source, keys, *arguments, original=feeding.Feeder.feed):
        key_counts.append(len(keys))
        return original(self, source, keys, *arguments)

    monkeypatch.setattr(feeding.Feeder, "feed", feed)
    send_one_row_for_each_key(harness)
    job = Totals().job
    engine = harness.start(job)
    engine.step()
    if restarts:
        engine.close()
        engine = harness.start(job)
    catch_up(engine)

    assert harness.column(TOTALS) == [1.0] * KEYS
    assert max(key_counts) == 20
    assert sum(key_counts) <= 2 * KEYS


def test_parts_stay_full_while_more_keys_are_unfinished_than_a_part_has_rows(harness, monkeypatch):
    monkeypatch.setattr(feeding, "PART_ROWS", 20)
    harness.commit([harness.make_rows(number, device=f"d{number % 60}")[0] for number in range(120)])
    engine = harness.start(Totals().job)

    assert any(not engine.step() for _ in range(12))
    assert harness.column(TOTALS) == [1.0, 2.0] * 60


def test_new_row_is_not_compared_with_the_keys_that_ended_before_it(harness, monkeypatch):
    send_one_row_for_each_key(harness)
    engine = harness.start(Totals().job)
    catch_up(engine)
    compared = set()

    def verify_keys(source, changed, horizon, histories, *arguments, original=step_share.verify_keys, **options):
        compared.update(history.device for history in histories.values())
        return original(source, changed, horizon, histories, *arguments, **options)

    monkeypatch.setattr(step_share, "verify_keys", verify_keys)
    harness.send(KEYS - 1.5, device="d0")
    catch_up(engine)

    assert harness.column(TOTALS) == [1.0, 2.0] + [1.0] * (KEYS - 1)
    assert compared == {f"d{KEYS - 1}"}


def test_late_row_among_recent_ones_is_compared_only_with_its_own_key(harness, monkeypatch):
    start = KEYS / 1000  # All rows are within ten seconds.
    harness.commit([row for n in range(KEYS) for row in harness.make_rows(start + n / 1000, device=f"d{n}")])
    engine = harness.start(Totals().job)
    catch_up(engine)
    compared = set()

    def summarize(self, changed, scanned, ranges, original=StepInput.summarize, **options):
        summaries = original(self, changed, scanned, ranges, **options)
        compared.update(summaries[0].to_pylist())
        return summaries

    monkeypatch.setattr(StepInput, "summarize", summarize)
    late = harness.make_rows(start + 0.0005, device="d7")
    harness.commit(late + [row for n in range(KEYS) for row in harness.make_rows(2 * start, device=f"new{n}")])
    catch_up(engine)

    assert compared == {'["d7"]'}
    assert harness.column("SELECT total FROM totals WHERE device = 'd7' ORDER BY ts") == [1.0, 2.0]
    assert len(harness.column(TOTALS)) == 2 * KEYS + 1


def test_queue_gives_the_keys_of_interleaved_pushes_in_the_order_of_their_earliest_times(seed):
    chance = random.Random(seed)
    queue = KeyQueue()
    model = {}
    for _ in range(500):
        times = {str(chance.randrange(60)): chance.randrange(30) for _ in range(chance.randrange(12))}
        queue.push(times)
        model |= {key: min(time, model.get(key, time)) for key, time in times.items()}

        count = chance.randint(1, 5)
        first = min(model.values(), default=0)
        last = max([first, *sorted(time for time in model.values() if time > first)[: count - 1]])
        last = max(model.values(), default=0) if len(model) <= count else last
        assert sorted(queue.pop_first(count)) == sorted(key for key, time in model.items() if time <= last)
        model = {key: time for key, time in model.items() if time > last}


def test_checkpoint_of_a_backlog_stores_no_key_that_waits_and_a_restart_finds_them(harness, monkeypatch):
    monkeypatch.setattr(feeding, "PART_ROWS", 50)
    send_one_row_for_each_key(harness)
    totals = Totals()
    engine = harness.start(totals.job)
    engine.step()
    engine.close()
    assert harness.column("SELECT count(*) FROM job_memory") == [len(totals.calls)]

    catch_up(harness.start(totals.job))
    assert (harness.column(TOTALS), len(totals.calls)) == ([1.0] * KEYS, KEYS)


def hold_one_row_for_each_key(harness, minute, value=1.0):
    harness.hold([harness.make_rows(minute + n / 1000, device=f"d{n}", value=value)[0] for n in range(40)])


def test_commit_of_rows_that_were_seen_uncommitted_is_compared_with_no_checkpoint(harness, monkeypatch):
    harness.send(0)
    catch_up(engine := harness.start(Totals().job))
    monkeypatch.delattr(StepInput, "summarize")
    for minute in (1, 2):
        hold_one_row_for_each_key(harness, minute)
        catch_up(engine)
    hold_one_row_for_each_key(harness, 3)
    harness.commit()
    catch_up(engine)

    assert harness.column(TOTALS) == [1.0] + [1.0, 2.0, 3.0] * 40


@pytest.mark.parametrize("change", ["late", "tied", "lost", "replaced", "deleted"])
def test_change_among_the_rows_that_were_seen_uncommitted_corrects_the_results(harness, change):
    harness.send(0)
    catch_up(engine := harness.start(Totals().job))
    for minute in (1, 2):
        hold_one_row_for_each_key(harness, minute)
        catch_up(engine)

    if change in ("late", "tied"):
        harness.commit(harness.make_rows(1.5 if change == "late" else 2.039, device="d39", value=10.0))
    elif change == "deleted":
        harness.delete("device = 'd7' AND minute(ts) = 1")
    else:
        harness.lose_held_rows()
        hold_one_row_for_each_key(harness, 1)
        if change == "replaced":
            hold_one_row_for_each_key(harness, 2, value=5.0)
    catch_up(engine)

    totals = Counter()
    expected = []
    for device, value in harness.query("SELECT device, value FROM readings ORDER BY device, ts, seq"):
        totals[device] += value
        expected.append(totals[device])
    assert harness.column(TOTALS) == expected
