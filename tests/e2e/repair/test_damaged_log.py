"""Damage the log of a real stack, follow the advice, and compare the lake with the rows that the agent accepted."""

import re
import shlex
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import lake
from edgewater.protocol.topics import LOG_BATCHES
from edgewater_server.brokers.log_server.catalog import TopicCatalog
from edgewater_server.brokers.log_server.synced_offset import load_synced_offset
from edgewater_server.operations.backup.folder import backups_in
from edgewater_server.operations.demo.verify import compare_with_ledgers
from lake.commits import open_commits
from tests.support.cases import extended_except
from tests.support.faults.bad_disk import delete, flip, truncate
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

pytestmark = pytest.mark.timeout(300)

METER = """
from pathlib import Path
from edgewater import every

@every(0.1)
def meter():
    if not Path({quiet!r}).exists():
        return {{"level": 1}}
"""


@contextmanager
def run_stack(data: Path) -> Iterator[RunningStack]:
    function, settings = data.parent / "meter.py", data.parent / "edgewater.toml"
    function.write_text(METER.format(quiet=str(data.parent / "quiet")))
    settings.write_text("[agent]\nledger = true\nflush_interval_s = 0.1\nspool_commit_interval_s = 0\n")
    (data / "ports.json").unlink(missing_ok=True)
    options = ("--device", "meter-1", "--mqtt-port", "0", "--http-port", "0", "--config", str(settings))
    stack = RunningStack(data, str(function), *options)
    try:
        yield stack.start()
        assert stack.interrupt() == 0
    finally:
        stack.product.kill()


def find_segment(data: Path, topic: str = LOG_BATCHES) -> Path:
    return max(data.glob(f"log/{topic}-*/*.log"), key=lambda path: path.stat().st_size)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A stopped stack and its backup. Most batches are only in the log, as if the worker had been behind."""
    folder = tmp_path_factory.mktemp("original")
    data = folder / "data"
    with run_stack(data) as stack:
        until(stack.rows, what="the first rows")
        run(edgewater("backup", folder / "early", "--dir", data), check=True)
        partition = find_segment(data).parent
        early_end = load_synced_offset(partition)
        until(lambda: load_synced_offset(partition) > early_end + 20, what="later batches")
    run(edgewater("backup", folder / "late", "--dir", data), check=True)

    (data / "lake").rename(folder / "whole-lake")
    shutil.copytree(backups_in(folder / "early")[0] / "lake", data / "lake")
    return folder


@pytest.fixture
def data(original: Path, tmp_path: Path) -> Path:
    return shutil.copytree(original / "data", tmp_path / "data", ignore=shutil.ignore_patterns("run"))


def flip_unwritten_batch(segment: Path) -> None:
    """Damage the value of the tenth batch from the end."""
    flip(segment, [match.start() for match in re.finditer(b"meter-1readings", segment.read_bytes())][-10])


def trim_to_lake(data: Path) -> None:
    with open_commits(data / "lake") as commits, closing(TopicCatalog(data / "log")) as catalog:
        for (_, partition), position in commits.list_positions().items():
            if position.topic_id and position.offset:
                catalog.set_log_start(LOG_BATCHES, partition, position.offset - 1)


def count_lost_rows(data: Path) -> int:
    """Run the stack until each accepted row is in the lake once or listed in `skipped`, and count the listed ones."""
    spools = [data / "agent" / "meter-1" / "spool.sqlite"]
    accepted_before = compare_with_ledgers(spools, data / "lake").accepted
    with run_stack(data) as stack:
        until(lambda: compare_with_ledgers(spools, data / "lake").accepted > accepted_before, what="new rows")
        (data.parent / "quiet").touch()
        until(lambda: compare_with_ledgers(spools, data / "lake").equal, what="every row", poll_s=0.5)
        until(lambda: stack.status()[0] == 0, what="a healthy status")

    with lake.open(data / "lake") as opened:
        assert opened.query("FROM dead_letters").dicts() == []
    return compare_with_ledgers(spools, data / "lake").dropped


def test_bad_record_is_reported_and_only_its_batch_is_given_up(data: Path, tmp_path: Path) -> None:
    flip_unwritten_batch(find_segment(data))

    with run_stack(data) as stack:
        pattern = r"records? (\d+)(?: to (\d+))? in .* damaged or missing; stop the server and run `edgewater (.*?)`"
        advice = until(lambda: re.search(pattern, "\n".join(stack.status()[1]["problems"])), what="the report")
        command = edgewater(*shlex.split(advice[3]))
        end = load_synced_offset(find_segment(data).parent)
        until(lambda: load_synced_offset(find_segment(data).parent) > end + 3, what="appends after the damage")
        assert not any(process["restarts"] for process in stack.status()[1]["processes"])
        assert "is in use" in run(command).stderr
        assert advice[3] in run(edgewater("backup", tmp_path / "copies", "--dir", data)).stderr

    unconfirmed = run(command)
    assert unconfirmed.returncode == 1
    assert re.search("received from .* UTC until .* UTC\n  device meter-1 loses batches", unconfirmed.stdout)
    assert not (data / "damaged").exists()
    run([*command, "--yes"], check=True)

    assert count_lost_rows(data) > 0
    with lake.open(data / "lake") as opened:
        skipped = opened.query("SELECT device, reason, seq_last - seq_first AS more FROM skipped").dicts()
    assert skipped == [{"device": "meter-1", "reason": "damaged", "more": int(advice[2] or advice[1]) - int(advice[1])}]
    assert b"leter-1readings" in next(data.glob("damaged/*/*.damaged")).read_bytes()
    run(edgewater("backup", tmp_path / "copies", "--dir", data), check=True)


@pytest.mark.parametrize("damage", extended_except([flip_unwritten_batch, truncate, delete], flip_unwritten_batch))
def test_backup_restores_the_exact_bytes(data: Path, original: Path, damage: Callable[[Path], None]) -> None:
    segment = find_segment(data)
    content = segment.read_bytes()
    damage(segment)

    too_old = run(edgewater("repair", "--dir", data, "--backup", *backups_in(original / "early")))
    assert "there is no copy of offsets" in too_old.stdout, too_old.stderr
    run(edgewater("repair", "--dir", data, "--backup", *backups_in(original / "late")), check=True)
    assert segment.read_bytes() == content


def test_trimmed_log_loses_no_row_with_its_catalog_checkpoints_and_shard_table(data: Path) -> None:
    delete(data / "log" / "catalog.sqlite")
    assert "edgewater repair" in run(edgewater("log", "run", "--dir", data / "log", "--port", "0")).stderr
    run(edgewater("repair", "--dir", data), check=True)

    trim_to_lake(data)
    delete(find_segment(data, "edgewater.checkpoints"))
    flip(find_segment(data, "edgewater.tables"))
    run(edgewater("repair", "--dir", data), check=True)

    assert count_lost_rows(data) == 0
    assert "ALERT" not in (data / "run" / "up.stderr").read_text()


@pytest.mark.extended
@pytest.mark.parametrize("is_written", [False, True], ids=["worker behind", "rows in the lake"])
@pytest.mark.parametrize("damage", [truncate, delete])
def test_lost_end_of_a_trimmed_log_is_accounted_for(
    data: Path, original: Path, damage: Callable[[Path], None], is_written: bool
) -> None:
    trim_to_lake(data)
    if is_written:
        shutil.rmtree(data / "lake")
        shutil.copytree(original / "whole-lake", data / "lake")
    unwritten_rows = compare_with_ledgers([*data.glob("agent/*/spool.sqlite")], data / "lake").missing
    damage(find_segment(data))

    with run_stack(data) as stack:
        assert "edgewater repair" in "\n".join(stack.status()[1]["problems"])
    run(edgewater("repair", "--dir", data, "--yes"), check=True)

    assert count_lost_rows(data) <= unwritten_rows


@pytest.mark.extended
def test_lost_folder_of_a_trimmed_partition_is_accounted_for(data: Path) -> None:
    trim_to_lake(data)
    shutil.rmtree(find_segment(data).parent)
    run(edgewater("repair", "--dir", data, "--yes"), check=True)

    assert count_lost_rows(data) > 0
