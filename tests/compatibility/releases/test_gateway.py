"""Test that a release's children, arrays, bytes and functions' state remain. See `write_gateway_sample.py`."""

import json
from pathlib import Path

import pytest

from tests.compatibility.releases.release_commands import edgewater, query
from tests.compatibility.releases.samples import list_stack_cases, releases_with, unpacked
from tests.compatibility.releases.write_gateway_sample import (
    PICTURES,
    add_machine,
    call_and_deliver,
    list_expected_rows,
)


@pytest.fixture(params=releases_with("gateway.tar.xz"), ids=lambda release: release.name, autouse=True)
def in_sample(request, tmp_path, monkeypatch):
    monkeypatch.chdir(unpacked(request.param, "gateway", tmp_path))


@pytest.mark.parametrize("in_sample", list_stack_cases("gateway.tar.xz"), indirect=True)
def test_spooled_rows_of_children_arrive_once_and_the_function_continues_its_count():
    assert query(PICTURES) == list_expected_rows(1)
    call_and_deliver(3)
    assert query(PICTURES) == list_expected_rows(3)


def test_table_with_replaced_columns_is_read_written_and_checked():
    records = [path.read_bytes() for path in Path("data/lake").rglob("*.json")]
    versions = {json.loads(record)["version"] for record in records if b'"edgewater-transaction"' in record}
    assert versions == {1, 2, 3}

    add_machine("A-2")
    assert query("FROM machines ORDER BY id") == [["A-1"], ["A-2"]]
    edgewater("lake", "doctor", "--deep", "--dir", "data")
