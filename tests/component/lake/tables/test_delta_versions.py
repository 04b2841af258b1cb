"""A stream over the Delta log of `readings` gets each appended row once."""

import os
import random
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from deltalake import DeltaTable

from lake.commits import open_commits
from lake.devices.erasure import erase_device
from lake.maintenance.scheduler import Maintenance
from tests.support.data.delta_stream import DeltaStream, ReadingsWriter, without_background_publisher
from tests.support.faults.lake_keeper import run_maintenance
from tests.support.processes import ROOT
from tests.support.wait import DEADLINE_S

CRASHING_WRITER = """
import sys
from lake.commits import open_commits
from tests.support.data.delta_stream import ReadingsWriter, without_background_publisher

with without_background_publisher():
    writer = ReadingsWriter(open_commits(sys.argv[1]))
    writer.append()
    writer.lake.publish()
    if sys.argv[2] == "deltalake":  # A new handle does not know the previous version.
        writer.lake.close()
        writer.lake = open_commits(sys.argv[1])
    writer.commit_mixed_round()
    writer.lake.publish()
"""


@pytest.fixture
def writer(tmp_path: Path) -> Iterator[ReadingsWriter]:
    with without_background_publisher():
        writer = ReadingsWriter(open_commits(tmp_path, create=True))
        yield writer
        writer.lake.close()


@pytest.mark.seeds(1, 2)
def test_stream_gets_each_row_once_beside_compaction_retention_and_erasure(
    writer: ReadingsWriter, tmp_path: Path, seed: int
) -> None:
    generator = random.Random(seed)
    stream = DeltaStream(writer.lake.storage)
    operations = ["publish", "restart", "maintain", "erase", "delete", "compact"] * 6
    generator.shuffle(operations)

    for operation in operations:
        for _ in range(generator.randint(1, 3)):
            writer.append(generator.choice(["pump", "fan"]), age_s=generator.choice([0, 86_400]))
        if operation in ("delete", "compact"):
            writer.rewrite(deletes_row=operation == "delete")
            continue

        if operation == "restart":
            writer.lake.close()
            writer.lake = open_commits(tmp_path)
        elif operation == "maintain":
            run_maintenance(Maintenance(writer.lake, {"readings": 7200}))
        elif operation == "erase":
            erase_device(writer.lake, "fan", writer.lake.clock)
        writer.lake.publish()
        assert stream.catch_up() == writer.appended, operation

    writer.lake.publish()
    assert writer.lake.examine().findings == []


@pytest.mark.parametrize("method", ["direct", "deltalake"])
@pytest.mark.parametrize("written", [1, *(pytest.param(count, marks=pytest.mark.extended) for count in (2, 3, 4))])
def test_crash_between_two_versions_loses_and_repeats_no_row(
    writer: ReadingsWriter, tmp_path: Path, method: str, written: int
) -> None:
    environment = os.environ | {"EDGEWATER_CRASH_POINT": f"lake.apply.after_commit:{1 + written}"}
    command = [sys.executable, "-c", CRASHING_WRITER, str(tmp_path), method]
    crashed = subprocess.run(command, env=environment, cwd=ROOT, timeout=DEADLINE_S, check=False)
    assert crashed.returncode == -signal.SIGKILL

    table = DeltaTable(tmp_path / "tables" / "readings")
    assert table.version() == 1 + written
    assert (next(table.history(1))["engineInfo"] == "edgewater") == (method == "direct")
    assert writer.lake.snapshot().rows("readings") == 3
    stream = DeltaStream(writer.lake.storage)
    stream.catch_up()

    writer.lake.publish()
    assert stream.catch_up() == list(range(12))
    assert writer.lake.snapshot().rows("readings") == 11
    assert writer.lake.examine().findings == []


def test_consecutive_appends_share_one_version(writer: ReadingsWriter) -> None:
    for _ in range(3):
        writer.append()
    writer.lake.publish()
    assert writer.lake.snapshot().versions["readings"] == 1
