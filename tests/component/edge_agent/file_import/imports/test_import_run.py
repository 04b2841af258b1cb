"""Test that an import delivers each row to its device's spool exactly once, even if it crashes."""

import gzip
import io
import random
import zipfile
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

import pyarrow.csv
import pyarrow.parquet
import pytest

from edge_agent.cli.import_files import format_retention_warnings
from edge_agent.file_import.imports import import_backlog
from edge_agent.file_import.imports.fingerprint import compute_fingerprints
from edge_agent.file_import.imports.import_history import ImportRequest, find_or_plan_import
from edge_agent.file_import.imports.import_run import ImportCounts, Importer
from edge_agent.file_import.imports.import_store import ImportRecord, ImportStore
from edge_agent.settings import AgentSettings
from edge_agent.spool.inspection import find_spool_folders, read_spool
from edge_agent.spool.spool import Spool, read_ledger
from edgewater.errors import StopError
from edgewater.file_formats import FileOptions
from edgewater.system.clock import ManualClock
from tests.support.fakes.replay_harness import DirectSenderPool, Reading, SimulatedKill, columns_of, readings_of

HEADER = "time,room,temp,level\n"


class Site:
    """An import state folder, and imports that run against it."""

    def __init__(self, folder: Path) -> None:
        self.state = folder / "import"
        self.clock = ManualClock()
        self.expires_us: dict[str, int] = {}

    def run(
        self, path: Path, *, die_at: int = 0, die_after: bool = False, **wanted: Any
    ) -> tuple[ImportRecord, ImportCounts]:
        """Run one import. It crashes when a spool accepts chunk number `die_at`."""
        pool = DirectSenderPool(self.state / "devices", AgentSettings(ledger=True), 30.0, self.clock)
        pool.die_at, pool.die_after = die_at, die_after
        self.clock.advance(1.0)
        importing = Importer(self.state, AgentSettings(ledger=True), 30.0, self.clock, pool)
        try:
            given = {"device": path.stem, **wanted}
            given["again"] = wanted.get("again", False) and not importing.had_backlog
            found = find_or_plan_import(importing.store, ImportRequest(path=path, named="device" in wanted, **given))
            assert isinstance(found, tuple), found
            file = found.record
            overlap = "again" if wanted.get("again") else ""
            tally = (
                ImportCounts() if file.finished else importing.import_file(found, path, "", self.expires_us, overlap)
            )
            assert isinstance(tally, ImportCounts), tally
            importing.finish()
        finally:
            importing.close()
        return file, tally

    def readings(self) -> list[Reading]:
        """Return all readings that the spools accepted, in order for each device."""
        return [found for message in self._messages() for found in readings_of(message)]

    def streams(self) -> Counter[str]:
        """Return the number of accepted rows in each stream."""
        found: Counter[str] = Counter()
        for message in self._messages():
            header, _ = columns_of(message)
            found[header.stream] += header.rows
        return found

    def _messages(self) -> list[bytes]:
        return [message for folder in find_spool_folders(self.state / "devices") for message in read_ledger(folder)]


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


def line(at: int, room: str = "cellar") -> str:
    """Return the text of row `at` of the test file."""
    return f"2024-03-13 {at // 60:02}:{at % 60:02},{room},{at / 4},{at % 7}\n"


def ts_us(at: int) -> int:
    """Return the timestamp of a row of the test file."""
    return 1_710_288_000_000_000 + at * 60_000_000


def of(at: int, device: str) -> list[Reading]:
    """Return the readings of a row of the test file."""
    return [(device, ts_us(at), "temp", at / 4), (device, ts_us(at), "level", float(at % 7))]


def test_reimport_sends_nothing_for_the_same_file_and_only_new_rows_for_a_grown_one(site: Site, tmp_path: Path) -> None:
    path = tmp_path / "house.csv"
    path.write_text(HEADER + "".join(map(line, range(20))))
    assert site.run(path, options=FileOptions(columns=("temp", "level")))[1].rows == 20
    file, _ = site.run(path)
    assert (file.finished, file.rows) == (True, 20)
    with path.open("a") as more:
        more.writelines(map(line, range(20, 25)))
    assert site.run(path)[1].rows == 5
    assert sorted(site.readings()) == sorted(each for at in range(25) for each in of(at, "house"))


def write_table(path: Path, rows: range) -> Path:
    """Write these rows as CSV, Parquet or a spreadsheet, depending on the suffix of `path`."""
    text = HEADER + "".join(map(line, rows))
    if path.suffix == ".csv":
        path.write_text(text)
    elif path.suffix == ".parquet":
        pyarrow.parquet.write_table(pyarrow.csv.read_csv(io.BytesIO(text.encode())), path)
    else:
        cells = (
            "".join(f'<c t="inlineStr"><is><t>{cell}</t></is></c>' for cell in row.split(","))
            for row in text.splitlines()
        )
        sheet = "".join(f"<row>{row}</row>" for row in cells)
        relation = '<Relationships><Relationship Id="r1" Type="{}" Target="{}"/></Relationships>'
        kinds = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
        with zipfile.ZipFile(path, "w") as book:
            book.writestr("_rels/.rels", relation.format(f"{kinds}/officeDocument", "xl/workbook.xml"))
            book.writestr("xl/workbook.xml", '<workbook><sheets><sheet name="a" r:id="r1"/></sheets></workbook>')
            book.writestr("xl/_rels/workbook.xml.rels", relation.format(f"{kinds}/worksheet", "worksheets/a.xml"))
            book.writestr("xl/worksheets/a.xml", f"<worksheet><sheetData>{sheet}</sheetData></worksheet>")
    return path


@pytest.mark.parametrize("suffix", [".xlsx", ".parquet"])
def test_spreadsheet_or_parquet_file_imported_after_another_again_and_grown_sends_each_row_once(
    site: Site, tmp_path: Path, suffix: str
) -> None:
    site.run(write_table(tmp_path / f"shed{suffix}", range(30, 35)))
    path = tmp_path / f"house{suffix}"
    sent = [site.run(write_table(path, range(count)))[1].rows for count in (20, 20, 25, 25, 20)]
    assert sent == [20, 0, 5, 0, 0]
    expected = [*(of(at, "shed") for at in range(30, 35)), *(of(at, "house") for at in range(25))]
    assert sorted(site.readings()) == sorted(reading for row in expected for reading in row)


@pytest.mark.parametrize("suffix", [".csv", ".xlsx", ".parquet"])
def test_prefix_fingerprints_equal_the_fingerprints_of_shorter_versions(tmp_path: Path, suffix: str) -> None:
    path = tmp_path / f"house{suffix}"
    final = [compute_fingerprints(write_table(path, range(count)), [])[-1] for count in (1, 2, 7)]
    start, *marks = compute_fingerprints(path, [0, *(mark.extent for mark in final), 10**9])
    assert (start.extent, marks) == (0, final)


def test_renamed_or_compressed_file_is_recognized_but_a_copy_is_another_device(site: Site, tmp_path: Path) -> None:
    """Two sensors may have recorded identical data."""
    path = tmp_path / "house.csv"
    path.write_text(HEADER + "".join(map(line, range(9))))
    site.run(path)
    copy = tmp_path / "barn.csv"
    copy.write_bytes(path.read_bytes())
    assert site.run(copy)[1].devices == {"barn"}
    path.unlink()
    packed = tmp_path / "old.csv.gz"
    packed.write_bytes(gzip.compress(copy.read_bytes()))
    assert site.run(packed)[0].device == "house"
    assert site.streams()["readings"] == 2 * 9 * 2


def test_readings_older_than_the_retention_are_counted_per_table(site: Site, tmp_path: Path) -> None:
    path = tmp_path / "house.csv"
    path.write_text("time,temp,state\n" + "".join(f"2024-03-13 00:{at:02},{at / 4},day {at}\n" for at in range(9)))
    site.expires_us = {"readings": ts_us(4)}
    _, tally = site.run(path)
    assert (tally.readings, tally.expired) == (18, {"readings": 4})
    (told,) = format_retention_warnings(tally.expired, {"readings": 30 * 86_400})
    assert "4 of them are older than 30 days and will be deleted from the table readings" in told


def test_again_reimports_a_finished_file_but_resumes_an_unfinished_one(site: Site, tmp_path: Path) -> None:
    path = tmp_path / "house.csv"
    path.write_text(HEADER + "".join(map(line, range(9))))
    with pytest.raises(SimulatedKill):
        site.run(path, die_at=1)
    site.run(path, again=True)
    assert site.streams()["readings"] == 9 * 2, "the run that had died goes on first"
    site.run(path, again=True)
    assert site.streams()["readings"] == 2 * 9 * 2


def test_options_start_a_new_import_only_if_they_change_how_the_file_is_read(site: Site, tmp_path: Path) -> None:
    path = tmp_path / "house.csv"
    path.write_text(HEADER + "".join(map(line, range(9))))
    site.run(path)
    assert site.run(path, options=FileOptions(timezone="UTC", delimiter=","))[0].finished, "the same, said explicitly"
    assert site.run(path, options=FileOptions(timezone="Europe/Berlin"), again=True)[1].rows == 9


def test_names_that_map_to_the_same_device_get_distinct_devices(tmp_path: Path) -> None:
    store = ImportStore(tmp_path)
    names = ["Living Room", "Living-Room", "living room", "x" * 200, "x" * 201]
    devices = [store.resolve_device(name) for name in names]
    assert devices[0] == "Living-Room"
    assert len(set(devices)) == len(names)
    assert all(len(device) <= 128 for device in devices)
    assert [store.resolve_device(name) for name in names] == devices, "for good"
    store.close()


def test_second_concurrent_import_is_rejected(tmp_path: Path) -> None:
    store = ImportStore(tmp_path)
    with pytest.raises(StopError, match="another import is running"):
        ImportStore(tmp_path)
    store.close()


def test_text_readings_and_dead_letters_are_sent_with_the_numbers(site: Site, tmp_path: Path) -> None:
    path = tmp_path / "valve.csv"
    path.write_text(
        "time,state,level\n" + "2024-03-13 08:00,idle,1\n" * 8 + "yesterday,idle,2\n2024-03-13 08:02,open,3\n"
    )
    _, tally = site.run(path)
    assert tally.rejected == 1
    assert site.streams() == {"readings": 9, "readings_text": 9, "dead_letters": 1}


@pytest.mark.parametrize("rooms", [1, 5])
def test_each_row_arrives_once_despite_crashes_around_every_commit(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, rooms: int
) -> None:
    """The file also grows between the crashes, and it has more devices than there are connections."""
    monkeypatch.setattr("edge_agent.file_import.batches.BATCH_READINGS", 7)
    monkeypatch.setattr(import_backlog, "BATCH_READINGS", 7)
    monkeypatch.setattr("edge_agent.file_import.dispatcher.OPEN_SENDERS_MAX", 2)
    generator = random.Random(seed)
    passes = [0]

    def die_here(_: str) -> None:
        passes[0] -= 1
        if passes[0] == 0:
            raise SimulatedKill

    monkeypatch.setattr(import_backlog, "crash_point", die_here)
    path = tmp_path / "house.csv"
    path.write_text(HEADER)
    options = FileOptions(device_column="room") if rooms > 1 else FileOptions(columns=("temp", "level"))
    written = deaths = 0
    for _ in range(25):
        with path.open("a") as more:
            new = range(written, written + generator.randrange(1, 30))
            more.writelines(line(at, f"room{at % rooms}") for at in new)
        written = new.stop
        passes[0] = generator.choice([0, 1, 2, 3, 4])
        try:
            site.run(path, die_at=generator.randrange(8), die_after=generator.random() < 0.5, options=options)
        except SimulatedKill:
            deaths += 1
    passes[0] = 0
    site.run(path, options=options)
    assert deaths > 5
    expected = [each for at in range(written) for each in of(at, f"room{at % rooms}" if rooms > 1 else "house")]
    assert Counter(site.readings()) == Counter(expected)


@pytest.mark.parametrize("deaths", [1, 2])
def test_resumed_import_drains_a_spool_that_had_accepted_all_its_rows(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, deaths: int
) -> None:
    def die(*_: object) -> None:
        raise SimulatedKill

    path = tmp_path / "house.csv"
    path.write_text(HEADER + "".join(map(line, range(4))))
    spool = site.state / "devices" / "house"
    with monkeypatch.context() as offline:
        # The rows make a full batch, which the spool accepts but no bridge acknowledges before the process dies.
        offline.setattr(import_backlog, "BATCH_READINGS", 8)
        offline.setattr(Spool, "trim", lambda *_: None)
        offline.setattr(import_backlog.ImportBacklog, "delete_sent", die)
        for _ in range(deaths):
            with pytest.raises(SimulatedKill):
                site.run(path, options=FileOptions(columns=("temp", "level")))
    assert read_spool(spool).has_pending
    site.run(path)
    assert not read_spool(spool).has_pending
    assert len(site.readings()) == 8
    with closing(ImportStore(site.state)) as store:
        assert store.pending_row_counts() == {}


def test_progress_bar_is_erased_before_further_output(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    stream = io.StringIO()
    monkeypatch.setattr(stream, "isatty", lambda: True)
    importing = Importer(site.state, AgentSettings(), 30.0, site.clock)
    importing.clear_progress()
    monkeypatch.setattr("sys.stderr", stream)
    path = site.state / "a.csv"
    path.write_text(HEADER + line(0))
    planned = find_or_plan_import(importing.store, ImportRequest(path=path, device="a"))
    assert isinstance(planned, tuple)
    importing.import_file(planned, path, path.name, {})
    assert "100%" in stream.getvalue()
    importing.clear_progress()
    assert stream.getvalue().endswith("\r\x1b[K")
    importing.close()


def test_progress_timeout_applies_only_with_a_backlog_and_names_the_broker(site: Site) -> None:
    pool = DirectSenderPool(site.state, AgentSettings(), 30.0, site.clock)
    lane = pool.open("pump")
    for drained, seconds in ((True, 31.0), (False, 29.0)):
        lane.sender.idle = drained  # type: ignore[misc]  # a fake
        site.clock.advance(seconds)
        pool.check()
    site.clock.advance(1.0)
    with pytest.raises(StopError, match="no progress for 30 s: the bridge behind mqtt://here answers"):
        pool.check()
    pool.close(lane)
