"""A chunk that 0.9.0 had in flight gets the same batches and numbers again, so deduplication drops those in the log."""

import io
import json
import os
import subprocess
import sys
import zipfile

import pytest

from tests.compatibility.releases import kafka_chunk
from tests.compatibility.releases.test_import_encodings import RELEASE
from tests.support.processes import ROOT
from tests.support.required import requires

SPELLINGS = ["007", "12E4", "45.5 °C", "45,5", "inf", "-Infinity", "1e999", "1.10", "2,5 kW", "012345678901234567891"]
OBJECTS = [json.dumps({"first": spelling, "count": 1, "state": "open"}) for spelling in SPELLINGS]
CHUNKS = {
    "numbers": ("", ['{"count": 1}', '{"count": 2}']),
    "objects": ("", [*OBJECTS, '{"ratio": Infinity, "count": 2}']),
    "units": ('units = ["kW"]', OBJECTS),
    "plain": ('reading = "card"', ["007", "12E4", "45.5 °C", "inf"]),
    "thousands": ('units = ["kW"]', ['{"total": "1,004.82"}', '{"total": "1.004,82 kW"}']),
    "thousands in a column": ('stream = "doors"\ncolumns = { total = "float64" }', ['{"total": "1,004.82"}']),
    "tombstones": ('stream = "doors"\ncolumns = { count = "int64" }', ['{"count": 1}', '{"count": 2}', None]),
    "lines": ('format = "influx"', [f'door first="{spelling}",count=1' for spelling in SPELLINGS]),
}


@pytest.fixture(scope="module")
def in_flight(tmp_path_factory):
    """The plan and the batches that the release's own code makes of each chunk."""
    requires("released-wheels")
    source = tmp_path_factory.mktemp("release")
    command = ["git", "archive", "--format=zip", "-0", RELEASE, "edgewater", "stream_jobs", "lake"]
    with zipfile.ZipFile(io.BytesIO(subprocess.check_output(command, cwd=ROOT))) as files:
        files.extractall(source)

    command = [sys.executable, kafka_chunk.__file__, json.dumps([*CHUNKS.values()])]
    output = subprocess.check_output(command, cwd=source, env={**os.environ, "PYTHONPATH": str(source)})
    return dict(zip(CHUNKS, json.loads(output.splitlines()[-1]), strict=True))


@pytest.mark.parametrize("name", CHUNKS)
def test_chunk_is_finished_with_the_batches_of_the_release(in_flight, name):
    (plan,), batches = in_flight[name]
    assert kafka_chunk.process_chunk(*CHUNKS[name], plan) == ([], batches)

    _, present = kafka_chunk.process_chunk(*CHUNKS[name])
    assert ([batch[-1] for batch in present] == [batch[-1] for batch in batches]) == (name == "numbers")


def test_chunk_of_an_edited_mapping_gets_a_new_plan_and_the_present_spellings(in_flight):
    (plan,), _ = in_flight["plain"]
    edited = 'reading = "badge"', CHUNKS["plain"][1]
    plans, batches = kafka_chunk.process_chunk(*edited, plan)
    assert len(plans) == 1
    assert [batch[-1] for batch in batches] == [batch[-1] for batch in kafka_chunk.process_chunk(*edited)[1]]
