"""Run the model with readings that compete for the columns of `wide`, and with readings that disappear.

The oracle's `wide` always has `heat` and `power`, with the readings of exactly these names. Views are compared too.
"""

import random
from collections.abc import Mapping

import pytest

from edgewater.errors import RejectError
from tests.property.derived import model
from tests.property.derived import operations as op
from tests.property.derived.oracle import NEVER, Inputs, Oracle, Row, _pivot
from tests.property.derived.steps import STEPS, Step
from tests.simulation.lake_transaction.sabotages import Edit, edited
from tests.support.cases import extended_except

HOUR_S = 3600
HOUR_US = HOUR_S * 1_000_000
SUMS = "SELECT device, time_bucket(INTERVAL '3600 s', ts) AS start, sum(heat) AS heat FROM wide GROUP BY ALL"
SABOTAGES = {
    "tables-forget-their-readings": Edit(
        "lake.derived.pinned_columns:read_pins", "store.list_slots(reader + REFRESH)", "()"
    ),
    "views-forget-their-readings": Edit(
        "lake.planner.name_resolution:_build_saved_relations", "{*pins} <= {*usual}", "True"
    ),
    "edits-forget-the-readings": Edit("stream_jobs.engine.registration:inherit_pins", "previous is None", "True"),
}


class WideOracle(Oracle):
    def compute(self, name: str, inputs: Inputs, derived: Mapping[str, list[Row]]) -> list[Row]:
        if self.tables[name].definition.source == "wide":
            derived = {"wide": _pivot([*inputs["readings"]]).to_pylist()}
        return super().compute(name, inputs, derived)


class WideModel(model.Model):
    def compare(self, *, is_idle: bool) -> None:
        if "v1" in self.oracle.tables:
            snapshot = self.world.lake.snapshot()
            # Unlike a table, a view loses the rows that retention has deleted.
            remaining = {*map(model._identify, self._read("readings", snapshot, is_idle=False))}
            readings = tuple(row for row in self.oracle.inputs["readings"] if model._identify(row) in remaining)
            expected = self.oracle.compute("v1", {"readings": readings}, {})
            try:
                rows = self._read("v1", snapshot, is_idle)
            except RejectError as error:
                raise AssertionError(f"table v1 differs from a recomputation: {error}") from None
            model.assert_equal("v1", rows, expected, [], NEVER)
        super().compare(is_idle=is_idle)


@pytest.fixture(autouse=True)
def _extend_model(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(model, "Model", WideModel)
    monkeypatch.setattr(model, "Oracle", WideOracle)
    monkeypatch.setitem(STEPS, "echo", Step(lambda row, _: {"total": (row["heat"] or 0.0) + (row["power"] or 0.0)}))


def generate_scenario(seed: int) -> list[op.Operation]:
    """Return a scenario in which the only row of `power` expires (odd seeds) or is erased."""
    rng = random.Random(seed)
    has_retention = seed % 2 == 1

    def send(device: str, name: str, hours: float, *, hold: bool = False) -> op.Send:
        row = op.Reading(round((hours - rng.random()) * HOUR_US), name, float(rng.randint(1, 9)))
        return op.Send("readings", device, (row,), hold)

    def deploy(version: int) -> op.Deploy:
        tables = [
            op.Definition("v1", f"SELECT ts, device, heat + {version} AS value, power FROM wide", "view"),
            op.Definition("t1", SUMS.replace("sum(heat)", f"sum(heat + {version})"), lookback_us=HOUR_US),
            op.Definition("t2", "SELECT ts, device, value, power FROM v1"),
            op.Definition("t3", SUMS, "final", lookback_us=HOUR_US, final_s=HOUR_S, window_s=HOUR_S),
        ]
        if not has_retention:
            tables.append(op.Definition("t4", "echo", "keyed", source="wide"))
        return op.Deploy("first", tuple(tables))

    expire = [op.SetRetention(8 * HOUR_S), op.Settle(), op.Maintain()]
    episodes = [
        [send("b", rng.choice(("Heat", "HEAT")), 0, hold=rng.random() < 0.5)],
        [send("b", rng.choice(("Power", "heat_2", "hEAT")), 0), op.Step(rng.randrange(2))],
        expire if has_retention else [op.Erase("c")],
        [op.Restart(rng.random() < 0.5)],
        [deploy(1)],
    ]
    rng.shuffle(episodes)
    start = [send("c", "power", -30), send("a", "heat", 0), deploy(0), op.Settle()]
    return [*start, *(operation for episode in episodes for operation in episode), op.Wait(2 * HOUR_S), op.Settle()]


@pytest.mark.parametrize("number", extended_except(range(6), 0))
def test_tables_steps_and_views_keep_their_readings(seed: int, number: int) -> None:
    assert model.run_scenario(generate_scenario(seed + number))["equal"] >= 10


@pytest.mark.extended
@pytest.mark.parametrize("name", SABOTAGES)
def test_a_sabotage_makes_a_table_differ(name: str) -> None:
    with edited((SABOTAGES[name],)), pytest.raises(AssertionError, match="differs from a recomputation"):
        model.run_scenario(generate_scenario(0))
