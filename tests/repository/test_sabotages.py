"""Every sabotage still matches the source. Most run only in `make test-all`, which would notice a stale one late."""

import pytest

from tests.property.alarms import sabotages as alarms
from tests.property.controls import sabotages as controls
from tests.property.controls.outcomes import sabotages as outcomes
from tests.property.derived import sabotages as derived
from tests.simulation.deployments import sabotages as deployments
from tests.simulation.flow import sabotages as flow
from tests.simulation.lake_transaction import sabotages as transaction
from tests.simulation.lake_transaction.sabotages import Edit, edited
from tests.simulation.rollout import sabotages as rollout

EDITS = {
    **{f"alarms: {name}": sabotage.edits for name, sabotage in alarms.SABOTAGES.items()},
    **{f"controls: {name}": sabotage.edits for name, sabotage in controls.SABOTAGES.items()},
    **{f"outcomes: {name}": sabotage.edits for name, sabotage in outcomes.SABOTAGES.items()},
    **{f"derived: {name}": sabotage.edits for name, sabotage in derived.SABOTAGES.items()},
    **{f"retention: {name}": sabotage.edits for name, sabotage in derived.RETENTION_SABOTAGES.items()},
    **{f"flow: {sabotage.rule}": sabotage.edits for sabotage in flow.SABOTAGES},
    **{f"transaction: {sabotage.rule}": sabotage.edits for sabotage in transaction.SABOTAGES},
    **{f"rollout: {name}": (edit,) for name, edit in rollout.SABOTAGES.items()},
    **{f"deployments: {name}": (edit,) for name, edit in deployments.SABOTAGES.items()},
}


def find_stale(edits_by_name):
    stale = {}
    for name, edits in edits_by_name.items():
        try:
            with edited(edits):
                pass
        except (AssertionError, AttributeError, ImportError, SyntaxError) as error:
            stale[name] = str(error)
    return stale


def test_every_sabotage_matches_the_source():
    assert find_stale(EDITS) == {}


@pytest.mark.parametrize("target", ["lake.tables.staging:stage", "lake.tables.staging:gone", "lake.gone:stage"])
def test_sabotage_of_missing_text_is_stale(target):
    assert list(find_stale({"old": [Edit(target, "no such text", "pass")]})) == ["old"]
