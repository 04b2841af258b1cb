"""Test that a step's work for a row does not depend on the number of its keys."""

import pytest

from stream_jobs.engine.steps import feeding, step_share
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
