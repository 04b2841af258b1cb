"""Run the model's scenarios with threshold rules on a column. The oracle is the same as for readings.

Each reading is also written to the table `ovens`, to its column `heat` or to that column's sibling in turn.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any
from unittest.mock import patch

import pyarrow as pa
import pytest

from lake.commits import Commits
from tests.property.alarms import world
from tests.property.alarms.model import UNSPECIFIED, run_scenario
from tests.property.alarms.operations import Operation, Rule, SetRule, StepClock
from tests.property.alarms.scenarios import REMOTE_SEEDS_FROM, generate_scenario
from tests.property.alarms.test_model import CI_SEEDS

THRESHOLD_EVENTS = {"limit raised", "limit ended", "taken back", "raised by an edit", "imported", "killed"}


def convert_to_stream(readings: pa.Table) -> pa.Table:
    rows = readings.drop_columns(["name", "value"])
    cells = [*zip(readings["seq"].to_pylist(), readings["value"].to_pylist(), strict=True)]
    for remainder, column in enumerate(("heat", "heat__number")):
        values = [value if seq % 2 == remainder else None for seq, value in cells]
        rows = rows.append_column(column, pa.array(values, pa.float64()))
    return rows


def convert_to_job_table(readings: pa.Table) -> pa.Table:
    """Leave out the positions. `row` keeps the order of values with equal times, which the oracle relies on."""
    rows = convert_to_stream(readings).drop_columns(["epoch", "seq", "row"])
    return rows.append_column("row", readings["seq"])


def run_on_columns(
    operations: Iterable[Operation], convert: Callable[[pa.Table], pa.Table], rule_names: set[str]
) -> Counter[str]:
    """Run a scenario in which the threshold rules with `rule_names` watch the column."""
    format_rule = world._format_rule

    def format_column_rule(rule: Rule) -> str:
        is_on_column = rule.kind == "limit" and rule.name in rule_names
        return format_rule(rule) + ('stream = "ovens"\n' if is_on_column else "")

    def add_table(write: Callable[..., Any]) -> Callable[..., Any]:
        def write_both(lake: Commits, appends: dict[str, pa.Table], *arguments: Any, **options: Any) -> Any:
            if "readings" in appends:
                appends = {**appends, "ovens": convert(appends["readings"])}
            return write(lake, appends, *arguments, **options)

        return write_both

    with (
        patch.object(world, "_format_rule", format_column_rule),
        patch.object(Commits, "write", add_table(Commits.write)),
        patch.object(Commits, "expose_uncommitted", add_table(Commits.expose_uncommitted)),
    ):
        return run_scenario(operations)


def list_threshold_rules(operations: list[Operation]) -> list[str]:
    return sorted({item.rule.name for item in operations if isinstance(item, SetRule) and item.rule.kind == "limit"})


def run_on_stream(seed: int) -> Counter[str]:
    operations = [*generate_scenario(seed)]
    return run_on_columns(operations, convert_to_stream, {*list_threshold_rules(operations)})


def run_on_stream_and_readings(seed: int) -> Counter[str]:
    operations = [*generate_scenario(seed)]
    return run_on_columns(operations, convert_to_stream, {*list_threshold_rules(operations)[::2]})


def run_on_job_table(seed: int) -> Counter[str]:
    # Only positions tell on which side of a step of the clock a row arrived.
    operations = [item for item in generate_scenario(seed) if not isinstance(item, StepClock)]
    return run_on_columns(operations, convert_to_job_table, {*list_threshold_rules(operations)})


def test_alarms_on_a_column_equal_a_replay() -> None:
    assert run_on_stream(3).keys() >= {"limit raised", "limit ended"}


@pytest.mark.extended
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("run", [run_on_stream, run_on_stream_and_readings, run_on_job_table])
def test_alarms_on_columns_equal_a_replay_in_many_seeds(run: Callable[[int], Counter[str]], seed: int) -> None:
    counts = Counter[str]()
    first = seed % REMOTE_SEEDS_FROM
    for scenario_seed in {*range(first, first + 4), *CI_SEEDS}:
        try:
            counts += run(scenario_seed)
        except Exception as error:
            error.add_note(f"the scenario's seed is {scenario_seed}")
            raise
    assert counts[UNSPECIFIED] <= 2
    assert counts.keys() >= THRESHOLD_EVENTS
