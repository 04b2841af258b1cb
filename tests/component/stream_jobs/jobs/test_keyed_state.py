"""Tests for stateful steps: their declaration, their results and their state."""

import pickle
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.errors import RejectError
from edgewater.protocol.time_units import datetime_to_us
from edgewater.testing import JobKit
from edgewater.text.durations import parse_duration_seconds
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.protocol import RunReply, RunRequest, decode_rows, encode_rows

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

    @pytest.mark.parametrize(
        ("options", "message"),
        [
            ({"idle": "5 min"}, "idle= and on_idle= go together"),
            ({"on_idle": lambda row, state: None}, "idle= and on_idle= go together"),
            ({"idle": "5 min", "on_idle": lambda state: None}, "one row and the state"),
            ({"codec": pickle.dumps}, "codec= takes two functions"),
            ({"state": [1]}, "give a dict of fields, or add codec="),
            ({"key": (), "state": None, "codec": (repr, repr)}, "codec= without key="),
        ],
    )
    def test_incomplete_options_are_rejected_with_the_remedy(self, options: Any, message: str) -> None:
        with pytest.raises(RejectError, match=message):
            job(lambda row, state: None, **options)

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
            (lambda row, state: 3, "the rows are of type int; give a pandas"),
            (lambda row, state: state.update(lsat=1), "no field 'lsat'; it declares last"),
            (lambda row, state: state.update(last="x" * 70_000), "bytes of a key's state"),
            (lambda row, state: state.update(last={1j}), "state['last'] has a complex, which cannot be stored"),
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
        assert len(kit.dead_letters) == 1
        assert [row["all"] for row in kit.tables["peaks"].to_pylist()] == ["[1.0]", "[1.0, 3.0]"]


def run(made: Job, given: list[dict[str, Any]], state: bytes | None = None) -> tuple[list[dict[str, Any]], Any]:
    """Give rows of one key to the step of `made`. Return its results and its encoded state."""
    times = [datetime_to_us(row["ts"]) for row in given]
    request = RunRequest("peaks", encode_rows(pa.Table.from_pylist(given)), times, ['["d"]'], [len(times)], [state])
    reply = LocalRunner(made).run(msgspec.msgpack.decode(msgspec.msgpack.encode(request), type=RunRequest))
    reply = msgspec.msgpack.decode(msgspec.msgpack.encode(reply), type=RunReply)
    assert not reply.failures
    results = [row for part in reply.results.get("peaks", ()) for row in decode_rows(part).to_pylist()]
    return results, reply.states[0]


def counted(row: Any, state: Any) -> Any:
    state["last"] = (state["last"] or 0) + 1
    return {"number": state["last"]}


class TestState:
    def test_state_is_reset_after_the_forget_period_in_row_time(self) -> None:
        later = [{**row, "ts": row["ts"] + timedelta(minutes=5)} for row in rows(3, seq=9)]
        results, _ = run(job(counted, forget="1 min"), [*rows(1, 2), *later])
        assert [row["number"] for row in results] == [1, 2, 1]

    def test_state_is_the_same_with_and_without_a_restart(self) -> None:

        def keep(row: Any, state: Any) -> Any:
            before, state["last"] = state["last"], {"at": (row["ts"], row["value"]), 7: b"x"}
            return {"is_restored": before == {"at": [FIRST, 1], 7: b"x"}}

        first, second = rows(1, 2)
        restarted, _ = run(job(keep), [second], run(job(keep), [first])[1])
        assert run(job(keep), [first, second])[0][1]["is_restored"] is restarted[0]["is_restored"] is True

    def test_restored_state_gains_new_fields_and_drops_removed_ones(self) -> None:
        _, state = run(job(counted), rows(1, 2))
        changed = job(counted, state={"last": None, "more": 7}).stateful_steps[0]
        assert changed.decode_state(state) == {"last": 2, "more": 7}
        assert job(counted, state={"more": 7}).stateful_steps[0].decode_state(state) == {"more": 7}

    def test_state_of_a_codec_is_not_read_without_it(self) -> None:
        _, state = run(job(counted, codec=(pickle.dumps, pickle.loads)), rows(1))
        with pytest.raises(RejectError, match="restore the earlier codec="):
            job(counted).stateful_steps[0].decode_state(state)

    def test_only_results_that_override_their_key_have_a_row_key(self) -> None:
        results, _ = run(job(lambda row, state: [{"device": "d"}, {"device": "all"}]), rows(1))
        assert [(row["device"], row["row_key"]) for row in results] == [("d", None), ("all", '["d"]')]


def test_runner_loads_no_lake_libraries() -> None:
    code = "import sys, stream_jobs.engine.steps.local_runner; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert not {"duckdb", "deltalake", "lake.commits"} & {*modules}
