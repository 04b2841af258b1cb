"""Compare random lake transactions with a model of the tables in plain Python.

Two handles take turns, as two processes would. Some transaction blocks raise, and some transactions run inside
another's block. The outer transaction then works on the rows from when it began, unless the inner one changed one of
its files first. In that case it works on the rows that the inner one left.
"""

import tempfile
from collections import Counter
from collections.abc import Callable

import pyarrow as pa
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

import lake


@pytest.fixture(autouse=True)
def _nobody_watches() -> None:
    """Several handles take turns here, and none waits for the other's lease."""


TABLES = ("a", "b")
_PHASES = (Phase.explicit, Phase.reuse, Phase.generate)
"""Making a failure smaller would take minutes: each example opens a lake."""
Row = tuple[int | None, str | None]
Model = dict[str, Counter[Row]]

CONDITIONS: dict[str, tuple[tuple[object, ...], Callable[[Row], bool]]] = {
    "n = 1": ((), lambda row: row[0] == 1),
    "n >= ? AND n < ?": ((2, 5), lambda row: row[0] is not None and 2 <= row[0] < 5),
    "n IS NULL OR s = 'b'": ((), lambda row: row[0] is None or row[1] == "b"),
    "s IN ('a', 'c')": ((), lambda row: row[1] in ("a", "c")),
    "NOT (n > 3)": ((), lambda row: row[0] is not None and row[0] <= 3),
    "true": ((), lambda row: True),
}

_ROWS = st.lists(st.tuples(st.none() | st.integers(0, 6), st.none() | st.sampled_from("abc")), min_size=0, max_size=4)
_STEP = st.one_of(
    st.tuples(st.just("append"), st.sampled_from(TABLES), st.none(), _ROWS),
    st.tuples(st.just("delete"), st.sampled_from(TABLES), st.sampled_from(sorted(CONDITIONS)), st.just([])),
    st.tuples(st.just("overwrite"), st.sampled_from(TABLES), st.none() | st.sampled_from(sorted(CONDITIONS)), _ROWS),
)
_STEPS = st.lists(_STEP, min_size=1, max_size=3)
_TRANSACTION = st.tuples(st.sampled_from(["plain", "plain", "raises", "within"]), st.integers(0, 1), _STEPS, _STEPS)
_TRANSACTIONS = st.lists(_TRANSACTION, min_size=2, max_size=6)
Step = tuple[str, str, str | None, list[Row]]
Plan = tuple[str, int, list[Step], list[Step]]


class _OwnError(Exception):
    """What a block raises."""


def _table(rows: list[Row]) -> pa.Table:
    return pa.table(
        {
            "n": pa.array([row[0] for row in rows], pa.int64()),
            "s": pa.array([row[1] for row in rows], pa.string()),
        }
    )


def _do(t: lake.Transaction, steps: list[Step]) -> None:
    for verb, table, where, rows in steps:
        parameters = CONDITIONS[where][0] if where else ()
        if verb == "append":
            t.append(table, _table(rows))
        elif verb == "delete":
            assert where is not None
            t.delete(table, where, parameters)
        else:
            t.overwrite(table, _table(rows), where, parameters)


def _parts(model: Model, steps: list[Step]) -> tuple[Model, Model]:
    """What the steps leave of `model`, and what they append and leave."""
    left = {table: Counter(model[table]) for table in TABLES}
    appended: Model = {table: Counter() for table in TABLES}
    for verb, table, where, rows in steps:
        if verb != "append":
            for part in (left, appended):
                part[table] = Counter(
                    {row: count for row, count in part[table].items() if where and not CONDITIONS[where][1](row)}
                )
        appended[table].update(rows)
    return left, appended


def _done(model: Model, steps: list[Step]) -> Model:
    left, appended = _parts(model, steps)
    return {table: left[table] + appended[table] for table in TABLES}


def _beside(begun: Model, outer: list[Step], inner: list[Step]) -> Model:
    """What two transactions leave that both looked at `begun`, and changed no file both."""
    (left, appended), (other_left, other_appended) = _parts(begun, outer), _parts(begun, inner)
    return {table: (left[table] & other_left[table]) + appended[table] + other_appended[table] for table in TABLES}


def _seen(here: lake.Lake, at: int | None = None) -> Model:
    snapshot = here.snapshot(at)
    return {
        table: Counter(zip(*(column.to_pylist() for column in snapshot.scan(table).columns), strict=True))
        for table in TABLES
    }


@pytest.mark.timeout(600)
@settings(max_examples=10, deadline=None, phases=_PHASES)
@given(transactions=_TRANSACTIONS)
def test_tables_and_old_snapshots_match_the_model_after_each_transaction(transactions: list[Plan]) -> None:
    _check(transactions)


def _check(transactions: list[Plan]) -> None:
    with tempfile.TemporaryDirectory(prefix="edgewater-test-") as directory:
        handles = [lake.open(directory, create=True), lake.open(directory)]
        with handles[0].transaction() as t:
            for table in TABLES:
                t.append(table, _table([(1, "a"), (None, None)]))
        model: Model = {table: Counter([(1, "a"), (None, None)]) for table in TABLES}
        history = {t.number: model}
        for kind, which, steps, inner_steps in transactions:
            here, other = handles[which], handles[1 - which]
            if kind == "raises":
                try:
                    with here.transaction() as t:
                        _do(t, steps)
                        raise _OwnError
                except _OwnError:
                    assert _seen(other) == model
                    continue
            inner: lake.Transaction | None = None
            with here.transaction() as t:
                _do(t, steps)
                if kind == "within":
                    with other.transaction() as inner:
                        _do(inner, inner_steps)
            begun, seen = model, _seen(other)
            if inner is None:
                assert seen == _done(begun, steps)
            else:
                after = _done(begun, inner_steps)
                if inner.number is not None:
                    history[inner.number] = after
                # When the inner one was first to change a file that the outer one changes, the outer one began again.
                assert seen in (_beside(begun, steps, inner_steps), _done(after, steps))
            model = seen
            if t.number is not None:
                history[t.number] = model
        for number, known in history.items():
            assert number is not None
            assert _seen(handles[0], number) == known
        for handle in handles:
            handle.close()
