"""Scenarios that once gave a wrong table, and that random seeds seldom produce."""

from lake.snapshots.progress import find_slot
from tests.property.derived import operations as op
from tests.property.derived.model import run_scenario

HOUR_S = 3600
HOUR_US = HOUR_S * 1_000_000
OUTLAST_RETENTION = op.Wait(2 * HOUR_S), op.Maintain(), op.Wait(600), op.Maintain()
COPY = op.Definition("t1", "SELECT ts, device, value FROM readings")


def send(stream: str, hours: float) -> op.Send:
    return op.Send(stream, "a", (op.Reading(round(hours * HOUR_US), "heat", 1.0),))


def test_a_table_is_not_frozen_while_a_stored_input_is_behind() -> None:
    joined = op.Definition("t2", "SELECT ts, device, t1.value FROM t1 JOIN doors USING (device, ts)")
    outcomes = run_scenario(
        [
            op.SetRetention(8 * HOUR_S),
            send("doors", -6.5),
            op.Deploy("first", (COPY, joined)),
            op.Settle(),
            send("readings", -6.5),
            op.Wait(HOUR_S),
            op.Assign((1 << find_slot("t2"), 0)),
            op.Step(0),
            op.Settle(),
        ]
    )
    assert outcomes.keys() == {"waiting for an input", "equal", "frozen"}


def test_a_table_with_the_name_of_a_dropped_one_is_merged_before_its_first_refresh() -> None:
    other = op.Definition("t1", "SELECT ts AS start, name FROM readings")
    operations = [op.Deploy("first", (COPY,)), op.Settle(), op.DeleteJob("first"), op.Deploy("first", (other,))]
    assert run_scenario([send("readings", 0), *operations]) == {"equal": 3}


def test_a_total_stays_paused_when_retention_is_turned_off_after_it_has_deleted_rows() -> None:
    total = op.Definition("t1", "SELECT sum(value) AS total FROM readings", "stored", False, False)
    outcomes = run_scenario(
        [
            send("readings", -20),
            op.Deploy("first", (total,)),
            op.Settle(),
            op.SetRetention(8 * HOUR_S),
            *OUTLAST_RETENTION,
            op.Settle(),
            op.SetRetention(None),
            send("readings", 0),
            op.Settle(),
        ]
    )
    assert outcomes["paused"] == 7


def test_a_final_table_is_not_behind_after_its_carried_rows_are_erased() -> None:
    sql = """SELECT r.device, time_bucket(INTERVAL '3600 s', r.ts) AS start, sum(d.value) AS total
        FROM readings r ASOF LEFT JOIN doors d USING (device, ts) GROUP BY ALL"""
    final = op.Definition("t1", sql, "final", lookback_us=HOUR_US, final_s=60, window_s=HOUR_S)
    start = [send("doors", -7.5), send("readings", -2), op.SetRetention(8 * HOUR_S), op.Deploy("first", (final,))]
    assert run_scenario([*start, op.Settle(), op.Erase("a"), op.Settle()])["equal"] >= 2


def test_a_final_table_marks_its_results_when_retention_deletes_rows_that_its_asof_join_needs() -> None:
    sql = """SELECT r.device, time_bucket(INTERVAL '3600 s', r.ts) AS start, sum(d.value) AS total
        FROM readings r ASOF LEFT JOIN doors d USING (device, ts) GROUP BY ALL"""
    final = op.Definition("t1", sql, "final", lookback_us=HOUR_US, final_s=60, window_s=HOUR_S)
    later_door = op.Send("doors", "a", (op.Reading(-6 * HOUR_US, "door", 2.0),))
    start = [send("doors", -7.5), later_door, send("readings", -2), op.SetRetention(8 * HOUR_S)]
    shorten = [send("readings", 0.5), op.SetRetention(5 * HOUR_S), *OUTLAST_RETENTION]
    outcomes = run_scenario([*start, op.Deploy("first", (final,)), op.Settle(), *shorten, op.Settle()])
    assert outcomes["equal outside an incomplete range"] == 1
