"""Tests for stateful steps: their declaration, their results and their state."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from edgewater import Job
from edgewater.errors import RejectError
from edgewater.testing import JobKit
from edgewater.text.durations import parse_duration_seconds
from stream_jobs.jobs.keyed_state import STATE_HISTORY_MAX, KeyedStateMachine, StatefulOutput

FIRST = datetime(2026, 1, 1, tzinfo=UTC)


def job(function: Any, **options: Any) -> Job:
    """Build a job with `function` as its only step."""
    made = Job("peaks")
    made.step(**{"stream": "readings", "table": "peaks", "key": "device", "state": {"last": None}} | options)(function)
    return made


def rows(*values: float, every_s: float = 10, seq: int = 1) -> list[dict[str, Any]]:
    """Build consecutive readings of one device."""
    return [
        {
            "ts": FIRST + timedelta(seconds=every_s * n), "device": "d", "epoch": 1, "seq": seq + n, "row": 0,
            "name": "t", "value": value,
        }
        for n, value in enumerate(values)
    ]  # fmt: skip


class TestDeclaring:
    def test_stateful_step_with_one_parameter_is_rejected(self) -> None:

        def one(row: Any) -> None:
            """Of a row."""

        with pytest.raises(RejectError, match=r"has key=.*`def one\(row, state\):`"):
            job(one)

    def test_state_without_a_key_is_rejected(self) -> None:
        with pytest.raises(RejectError, match='key="device"'):
            job(lambda row, state: None, key=())

    def test_key_that_is_not_a_column_of_the_stream_is_rejected(self) -> None:
        with pytest.raises(RejectError, match="no column 'site'"):
            job(lambda row, state: None, key="site")

    @pytest.mark.parametrize(
        ("text", "seconds"), [("90 days", 7_776_000), ("10 min", 600), ("1.5 h", 5400), (timedelta(seconds=3), 3)]
    )
    def test_durations_are_parsed_or_rejected_with_an_example(self, text: Any, seconds: float) -> None:
        assert parse_duration_seconds(text) == seconds
        with pytest.raises(RejectError, match="90 days"):
            parse_duration_seconds("soon")


class TestResults:
    def test_results_get_the_rows_time_and_key_by_default(self) -> None:

        def last(row: Any, state: Any) -> Any:
            before, state["last"] = state["last"], row["value"]
            return None if before is None else [{"by": row["value"] - before}, {"by": 0.0, "ts": FIRST}]

        kit = JobKit(job(last))
        kit.feed("readings", rows(1, 4))
        found = kit.tables["peaks"].to_pylist()
        assert [(row["by"], row["ts"], row["device"]) for row in found] == [
            (3, FIRST + timedelta(seconds=10), "d"), (0, FIRST, "d"),
        ]  # fmt: skip

    @pytest.mark.parametrize(
        ("function", "why"),
        [
            (lambda row, state: 1 / 0, "ZeroDivisionError"),
            (lambda row, state: 3, "return a dict column -> value"),
            (lambda row, state: state.update(lsat=1), "no field 'lsat'; it declares last"),
            (lambda row, state: state.update(last="x" * 70_000), "bytes of a key's state"),
            (lambda row, state: state.update(last={1.5}), "state['last'] has a set, which cannot be stored"),
            (lambda row, state: state.update(last=[{"for": row["ts"] - FIRST}]), "has a timedelta"),
            (lambda row, state: state.update(last={FIRST.date(): 1}), "has a date"),
            (lambda row, state: state.update(last=FIRST.replace(tzinfo=None)), "has a time without a zone"),
        ],
    )
    def test_row_that_fails_becomes_a_dead_letter(self, function: Any, why: str) -> None:
        kit = JobKit(job(function))
        kit.feed("readings", rows(1))
        (letter,) = kit.dead_letters
        assert why in letter.reason
        assert kit.tables["peaks"].num_rows == 0

    def test_state_changes_of_a_failing_call_are_rolled_back(self) -> None:

        def seen(row: Any, state: Any) -> Any:
            state["last"] = state["last"] or []
            state["last"].append(row["value"])
            if row["value"] == 2:
                raise ValueError
            return {"all": str(state["last"])}

        kit = JobKit(job(seen))
        kit.feed("readings", rows(1, 2, 3))
        assert [row["all"] for row in kit.tables["peaks"].to_pylist()] == ["[1.0]", "[1.0, 3.0]"]


class TestMemory:
    def count(self, **options: Any) -> KeyedStateMachine:
        """Build the state machine of a step that counts rows."""

        def counted(row: Any, state: Any) -> Any:
            state["last"] = (state["last"] or 0) + 1
            return {"number": state["last"]}

        return KeyedStateMachine(job(counted, **options).stateful_steps[0])

    def test_state_is_reset_after_the_forget_period_in_row_time(self) -> None:
        memory, found = self.count(forget="1 min"), StatefulOutput()
        memory.feed([*rows(1, 2), *[{**row, "ts": row["ts"] + timedelta(minutes=5)} for row in rows(3, seq=9)]], found)
        assert [row["number"] for row in found.results["peaks"]] == [1, 2, 1]

    def test_late_row_rewinds_its_key_no_further_than_needed(self) -> None:
        memory, found = self.count(), StatefulOutput()
        memory.feed(rows(*range(1000), every_s=60), found)
        entry = memory.entries["d",]
        assert len(entry.earlier) == STATE_HISTORY_MAX
        late = {**rows(1)[0], "ts": FIRST + timedelta(seconds=60 * 990 + 5), "seq": 5000}
        memory.feed([late], found)
        assert found.late == {("d",): late["ts"]}
        since = memory.rewind(("d",), late["ts"])
        assert since is not None
        assert timedelta(0) < late["ts"] - since < timedelta(hours=2)
        assert memory.entries["d",].state == {"last": round((since - FIRST).total_seconds() / 60) + 1}

    def test_state_is_the_same_with_and_without_a_restart(self) -> None:
        step = job(lambda row, state: state.update(last={"at": (row["ts"], row["value"]), 7: b"x"})).stateful_steps[0]
        memory, restarted = KeyedStateMachine(step), KeyedStateMachine(step)
        memory.feed(rows(1), StatefulOutput())
        restarted.restore(("d",), memory.encode_state(("d",)))
        assert memory.entries["d",].state == restarted.entries["d",].state == {"last": {"at": [FIRST, 1], 7: b"x"}}

    def test_restored_state_gains_new_fields_and_drops_removed_ones(self) -> None:
        memory = self.count()
        memory.feed(rows(1, 2), StatefulOutput())
        changed = self.count(state={"last": None, "more": 7})
        changed.restore(("d",), memory.encode_state(("d",)))
        assert changed.entries["d",].state == {"last": 2, "more": 7}
        dropped = self.count(state={"more": 7})
        dropped.restore(("d",), memory.encode_state(("d",)))
        assert dropped.entries["d",].state == {"more": 7}
