"""Tests for the types that an alarms file is parsed into."""

import pyarrow as pa

from edgewater_server.alarms.definition.config_types import RuleKind
from edgewater_server.alarms.tracking.table import SCHEMA


def test_rule_kinds_are_stored_and_printed_as_in_earlier_releases():
    kinds = [RuleKind.THRESHOLD, RuleKind.NO_DATA, RuleKind.QUERY, RuleKind.BUILT_IN]

    stored = pa.array(kinds, SCHEMA.field("kind").type).to_pylist()

    assert stored == [str(kind) for kind in kinds] == ["limit", "silence", "asked", "own"]
