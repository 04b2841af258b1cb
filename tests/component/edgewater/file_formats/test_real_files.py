"""The sample files in `EDGEWATER_SHARED`, compared with their expected readings. Skipped if that is not set."""

import json
from datetime import datetime

import msgspec
import pytest

from edgewater.errors import StopError
from edgewater.file_formats import FileOptions, Plan, describe_plan, plan_file, read_batches
from tests.support.required import SHARED_INPUTS, requires

EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - the expected times are UTC without saying so
ENCODINGS = {"codepage-a.csv": "cp1252", "utf16-a.txt": "utf-16", "telegraf-utf16-blank-name.csv": "utf-16"}


def samples():
    """Return each file with its expected result."""
    if SHARED_INPUTS is None:
        return

    for expected in (SHARED_INPUTS / "expected.json", SHARED_INPUTS / "tables" / "expected.json"):
        if expected.exists():
            folder = SHARED_INPUTS / "files" if expected.parent == SHARED_INPUTS else expected.parent
            for name, wanted in json.loads(expected.read_text()).items():
                if not name.startswith("map-"):
                    yield pytest.param(folder / name, wanted, id=name)


def micros(text):
    """Convert a time to microseconds since 1970."""
    return (datetime.fromisoformat(text) - EPOCH).total_seconds() * 1e6


@pytest.mark.parametrize(("path", "wanted"), list(samples()) or [(None, None)])
def test_sample_file_gives_expected_readings_or_a_question(path, wanted):
    requires("shared-inputs")
    options = FileOptions(timezone=wanted.get("timezone", ""), device_column=wanted.get("device_column", ""))
    if encoding := ENCODINGS.get(path.name):
        assert f"--encoding {encoding}" in [answer.option for answer in plan_file(path, options).answers]
        options = msgspec.structs.replace(options, encoding=encoding)
    try:
        plan = plan_file(path, options)
    except StopError as error:
        pytest.fail(f"refused: {error}")
    if wanted.get("ask"):
        assert not isinstance(plan, Plan), describe_plan(plan)
        return
    assert isinstance(plan, Plan), plan.text()
    found, devices = [], set()
    for batch in read_batches(plan, path):
        for part in batch.numbers:
            devices.add(part.device)
            found += [
                (ts, part.names[code], value)
                for ts, code, value in zip(part.ts_us, part.codes, part.values, strict=True)
                if part.names[code] not in wanted.get("may_also_have", ())
            ]
    assert sorted(found) == sorted((micros(ts), name, value) for ts, name, value in wanted["readings"])
    assert not wanted.get("devices") or len(devices) == wanted["devices"]
