"""Tests that batches and restarts never change the results of a stateful step, and that failures leave no trace."""

import copy
import pickle
import queue
import random
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Sequence
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta, timezone
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

from edgewater import Job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.protocol import KeyPlan, RunReply, RunRequest, decode_rows, encode_rows
from stream_jobs.jobs import step_watchdog
from tests.support.data.keyed_steps import StepHarness, catch_up
from tests.support.wait import DEADLINE_S

NOON = datetime(2026, 1, 1, 14, tzinfo=timezone(timedelta(hours=2)))
STATE = {
    "n": 0,
    "any": (1, 2),
    "left": [],
    "right": [],
    "counts": Counter(),
    "window": deque(maxlen=3),
    "seen": set(),
    "groups": defaultdict(list),
    "wave": np.zeros(2, np.float32),
}
ACTIONS = {
    "count": lambda state, number: state["counts"].update([number % 3, (number % 2, "x")]),
    "slide": lambda state, number: state["window"].append((number, np.mean([number, 1]))),
    "see": lambda state, number: state["seen"].symmetric_difference_update({8 * (number % 4)}),
    "group": lambda state, number: state["groups"][number % 2].append(number),
    "add in place": lambda state, number: state["wave"].__iadd__(number),
    "append": lambda state, number: state["left"].append(float(number)),
    "share": lambda state, number: state.update(right=state["left"]),
    "tuple": lambda state, number: state.update(any=(number, [("a",)])),
    "time": lambda state, number: state.update(any=NOON),
    "shrink": lambda state, number: state.update(any=None),
    "fail: too large": lambda state, number: state.update(any="x" * 70_000),
    "fail: unstorable": lambda state, number: state["left"].append(timedelta(number)),
    "fail: other field": lambda state, number: state.update(other=1),
    "fail: raise": lambda state, number: (state["left"].clear(), state["wave"].fill(9), state["counts"].clear(), 1 / 0),
}


def describe(value: Any) -> str:
    """Return a text that differs if a type or a value does."""
    if isinstance(value, set):
        return f"set {sorted(value)}"
    if isinstance(value, dict):
        return f"{type(value).__name__} {[(key, describe(item)) for key, item in value.items()]}"
    return repr(value)


def act(row: dict[str, Any], state: dict[str, Any]) -> dict[str, Any]:
    before = describe(state)
    state["n"] += 1
    ACTIONS[row.pop("name")](state, int(row["value"]))
    return {"number": row["value"], "before": before, "left": state["left"][:1], "wave": state["wave"]}


def normalize(value: Any) -> Any:
    """Do what the manual says of a state: tuples become lists, times are in UTC, and nothing is shared."""
    if isinstance(value, (list, tuple)):
        return [*map(normalize, value)]
    if isinstance(value, deque):
        return deque(map(normalize, value), value.maxlen)
    if isinstance(value, datetime):
        return value.astimezone(UTC)
    value = copy.copy(value)
    for key in value if isinstance(value, dict) else ():
        value[key] = normalize(value[key])
    return value


def run_model(rows: Sequence[dict[str, Any]], *, has_codec: bool) -> list[tuple[Any, ...]]:
    """Process the rows one by one, and skip those that fail."""
    states = {}
    results = []
    for row in rows:
        if not row["name"].startswith("fail"):
            state = states.get(row["device"]) or copy.deepcopy(STATE)
            result = act(dict(row), state)
            results.append((result["number"], result["before"], result["wave"].tolist()))
            states[row["device"]] = state if has_codec else normalize(state)
    return results


def create_rows(chance: random.Random, count: int, *, has_codec: bool) -> list[dict[str, Any]]:
    # A codec stores anything, so only an exception makes a row fail.
    names = [name for name in ACTIONS if not (has_codec and name.startswith("fail")) or name == "fail: raise"]
    return [{"device": chance.choice("abc"), "name": chance.choice(names), "value": float(n)} for n in range(count)]


def create_job(function: Any, **options: Any) -> Job:
    job = Job("j")
    job.step(stream="readings", table="out", key="device", **options)(function)
    return job


def run_batch(job: Job, rows: list[dict[str, Any]], states: dict[str, Any], cut_at: int | None = None) -> RunReply:
    """Give `rows` to a new runner, and update the encoded `states`."""
    rows = sorted(rows, key=lambda row: row["device"])
    counts = Counter(row["device"] for row in rows)
    plans = {} if cut_at is None else {key: KeyPlan([cut_at % count]) for key, count in counts.items()}
    content = encode_rows(pa.Table.from_pylist(rows))
    ends = [*accumulate(counts.values())]
    request = RunRequest("out", content, [0] * len(rows), [*counts], ends, [*map(states.get, counts)], plans)
    reply = LocalRunner(job).run(request)
    assert not reply.error
    states.update(zip(counts, reply.states, strict=True))
    return reply


def read_results(reply: RunReply, *names: str) -> list[tuple[Any, ...]]:
    rows = [row for part in reply.results.get("out", ()) for row in decode_rows(part).to_pylist()]
    return [tuple(row.get(name) for name in names) for row in rows]


@pytest.mark.parametrize("has_codec", [False, True], ids=["fields", "codec"])
def test_any_cut_into_batches_gives_the_results_of_a_loop_that_skips_failing_rows(seed: int, has_codec: bool) -> None:
    chance = random.Random(seed)
    job = create_job(act, state=STATE, codec=(pickle.dumps, pickle.loads) if has_codec else None)
    for _ in range(12):
        rows = create_rows(chance, 40, has_codec=has_codec)
        expected = run_model(rows, has_codec=has_codec)
        for batches in (1, chance.randrange(2, 10), len(rows)):
            cuts = [0, *sorted(chance.sample(range(1, len(rows)), batches - 1)), len(rows)]
            states: dict[str, Any] = {}
            replies = [run_batch(job, rows[a:b], states, chance.choice((None, 1, 5))) for a, b in pairwise(cuts)]
            results = [result for reply in replies for result in read_results(reply, "number", "before", "wave")]
            assert sorted(results) == expected
            failed = [msgspec.json.decode(failure.payload) for reply in replies for failure in reply.failures]
            assert sorted(failed, key=lambda row: row["value"]) == [r for r in rows if r["name"].startswith("fail")]


def test_engine_gives_the_same_results_despite_late_rows_and_restarts(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    job = create_job(act, state=STATE)
    rows = create_rows(chance, 90, has_codec=False)
    harness = StepHarness(tmp_path, now=100)
    with harness.lake:
        engine = harness.start(job)
        for start, stop in ((0, 30), (45, 60), (30, 45), (60, 90)):
            harness.commit([made for row in rows[start:stop] for made in harness.make_rows(row["value"], **row)])
            catch_up(engine)
            if chance.random() < 0.7:
                engine.close()
            engine = harness.start(job)
        assert harness.query("SELECT number, before, wave FROM out ORDER BY 1") == run_model(rows, has_codec=False)


def store_and_load(value: Any, initial: Any = None) -> tuple[Any, RunReply]:
    job = create_job(lambda row, state: state.update(field=value), state={"field": initial})
    states: dict[str, Any] = {}
    reply = run_batch(job, [{"device": "a"}], states)
    return job.stateful_steps[0].decode_state(states["a"])["field"], reply


@pytest.mark.parametrize(
    "value",
    [
        Counter({"a": 2, ("b", (1, 2)): -1, np.int64(3): 0}),
        deque([{"a": {1, 2}}], maxlen=5),
        deque(),
        {frozenset({(1, "a")}): OrderedDict(b=1, a=2)},
        defaultdict(Counter, a=Counter("aab")),
        [np.float64(1.5), np.float32("nan"), np.uint64(2**63), np.True_, np.str_(""), np.datetime64("2026-01-01")],
        np.arange(6, dtype=np.complex64).reshape(2, 3).T,
        np.array(3),
        np.zeros((0, 2)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_stored_value_keeps_its_type(value: Any) -> None:
    loaded, _ = store_and_load(value)
    assert repr(loaded) == repr(value)


def test_declared_defaultdict_keeps_a_factory_of_the_user() -> None:
    initial = defaultdict(lambda: 7)
    loaded, _ = store_and_load(defaultdict(initial.default_factory, a=1), initial)
    assert (loaded["a"], loaded["b"]) == (1, 7)


def test_state_that_fitted_as_plain_dicts_still_fits() -> None:
    counters = [Counter(a=1) for _ in range(16_000)]
    assert store_and_load(counters)[0] == counters


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (deque([timedelta(1)]), "a timedelta, which cannot be stored; store its .total_seconds()"),
        (NOON.replace(tzinfo=None), "a time without a zone, which cannot be stored; add one"),
        (pd.Timestamp(NOON), "a Timestamp, which cannot be stored; store its .to_pydatetime()"),
        (make_dataclass("Model", [])(), "a Model, which cannot be stored; store dataclasses.asdict() of it"),
        (np.array([object()]), "a numpy value of type object, which cannot be stored; use numbers"),
        (np.ma.array([1]), "a MaskedArray, which cannot be stored; use numbers"),
        (bytearray(1), "a bytearray, which cannot be stored; use numbers"),
        (2**64, "an integer of over 64 bits; store it as a float"),
        ({"\ud800"}, "a string that is not valid Unicode"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_other_value_is_refused_with_the_field_and_the_remedy(value: Any, message: str) -> None:
    loaded, reply = store_and_load(value, initial=7)
    assert f"state['field'] has {message}" in reply.failures[0].reason
    assert loaded == 7


class SteppedTime:
    """The watchdog's clock, with which it polls only when the test says so."""

    def __init__(self) -> None:
        self._now_s = 0.0
        self._wake: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._asleep: queue.SimpleQueue[None] = queue.SimpleQueue()

    def monotonic(self) -> float:
        return self._now_s

    def sleep(self, _: float) -> None:
        self._asleep.put(None)
        self._wake.get()

    def wait_for_watchdog(self) -> None:
        self._asleep.get(timeout=DEADLINE_S)

    def poll_after(self, seconds: float) -> None:
        self._now_s += seconds
        self._wake.put(None)
        self.wait_for_watchdog()


def test_time_limit_applies_to_each_row_and_a_row_that_hangs_leaves_no_trace(monkeypatch: pytest.MonkeyPatch) -> None:
    time = SteppedTime()
    monkeypatch.setattr(step_watchdog, "time", time)
    step_watchdog.start_step_watchdog(10, 2**40)
    time.wait_for_watchdog()

    def wait(row: Any, state: Any) -> Any:
        state["seconds"].append(row["value"])
        time.poll_after(0)
        time.poll_after(row["value"])
        return {"seconds": state["seconds"]}

    rows = [{"device": "a", "value": seconds} for seconds in (8.0, 9.0, 11.0)]
    reply = run_batch(create_job(wait, state={"seconds": []}), rows, states := {})
    assert read_results(reply, "seconds") == [([8.0],), ([8.0, 9.0],)]
    (failure,) = reply.failures
    assert "it ran for more than 10 s" in failure.reason
    assert 'time.poll_after(row["value"])' in failure.traceback
    assert msgspec.msgpack.decode(states["a"]) == {"seconds": [8.0, 9.0]}
