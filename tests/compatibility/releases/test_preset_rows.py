"""Each preset gives the rows that it gave in release 7dff7b80, also with the keys that had an effect then."""

from __future__ import annotations

import json
from pathlib import Path

from stream_jobs.mappings.definition.presets import PRESETS
from tests.compatibility.releases.write_preset_rows import decode_rows

RECORDED = Path(__file__).parent / "7dff7b80" / "preset_rows.jsonl"


def test_presets_give_the_rows_of_the_release() -> None:
    cases = [json.loads(line) for line in RECORDED.read_text().splitlines()]
    assert {case["keys"].split('"')[1] for case in cases if case["rows"]} == {*PRESETS}
    for case in cases:
        assert decode_rows(case["keys"], case["topic"], case["message"]) == case["rows"], case["keys"]
