"""Each preset gives the rows that it gave in the latest release, also with keys that adjust it."""

from __future__ import annotations

import json

from stream_jobs.mappings.definition.presets import PRESETS
from tests.compatibility.releases.write_preset_rows import decode_rows
from tests.support.services.released_wheels import LATEST_RELEASE, RELEASES_FOLDER

RECORDED = RELEASES_FOLDER / LATEST_RELEASE / "preset_rows.jsonl"


def test_presets_give_the_rows_of_the_release() -> None:
    cases = [json.loads(line) for line in RECORDED.read_text().splitlines()]
    recorded_presets = {case["keys"].split('"')[1] for case in cases if case["rows"]}

    assert recorded_presets
    assert recorded_presets <= {*PRESETS}  # Later releases may add presets.
    for case in cases:
        assert decode_rows(case["keys"], case["topic"], case["message"]) == case["rows"], case["keys"]
