"""The names that settings use, compared with a lake."""

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater.errors import RejectError
from edgewater.settings.unmatched_names import WARNINGS_MAX
from lake.commits import Commits, open_commits
from lake.names import readings as reading_names
from lake.names.checker import NameChecker, check_names
from lake.names.references import Kind, Reference, is_missing_name_error, list_query_references
from lake.names.watch import NameWatch
from lake.query.caches import distinct_values
from lake.tables.staging import PositionUpdate
from tests.support.data.named_rows import readings_named, stream_rows, texts_named


@pytest.fixture
def lake(tmp_path: Path) -> Iterator[Commits]:
    with open_commits(tmp_path / "lake", create=True) as commits:
        yield commits


@pytest.fixture(scope="module")
def filled_lake(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Commits]:
    with open_commits(tmp_path_factory.mktemp("lake"), create=True) as commits:
        commits.write(
            {
                "readings": readings_named("temperature", "state"),
                "readings_text": texts_named("mode", "state"),
                "doors": stream_rows(),
                "sites": pa.table({"device": ["a"]}),
                "totals": pa.table({"ts": [datetime.now(UTC)]}),
            }
        )
        yield commits


@pytest.fixture
def files_read(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    files: list[str] = []
    read_values = distinct_values._read_values
    monkeypatch.setattr(
        distinct_values, "_read_values", lambda file, *rest: files.append(file) or read_values(file, *rest)
    )
    return files


def reading(name: str) -> list[Reference]:
    return [Reference("the rule", Kind.READING, name)]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("FROM Readings WHERE name = 'a' OR 'b' = name OR name IN ('c', device)", "READING:a READING:b READING:c"),
        ("FROM readings WHERE name != 'a' AND name NOT IN ('b') AND device = 'c' AND name LIKE 'd%'", ""),
        ("SELECT max(value) FILTER (name = 'a') FROM readings", "READING:a"),
        ("FROM readings r JOIN devices d USING (device) WHERE d.name = 'Pump' AND r.name = 'a'", "READING:a"),
        ("FROM readings WHERE device IN (SELECT device FROM devices WHERE name = 'Pump')", ""),
        ("FROM (FROM readings_text WHERE name = 'a') WHERE name = 'b'", "TEXT_READING:a"),
        ("WITH readings AS (SELECT 'a' AS name) FROM readings WHERE name = 'a'", ""),
        ("FROM hop(readings, every := INTERVAL 1 DAY, length := INTERVAL 1 DAY) WHERE name = 'a'", "READING:a"),
        ("FROM mean_of('power', '1h')", "READING:power"),
        ("SELECT device, w.a AS b FROM wide w WHERE b > c AND ts > current_date", "WIDE_COLUMN:a WIDE_COLUMN:c"),
        ("SELECT list_transform([1], lambda x: x + 1) FROM wide", ""),
    ],
)
def test_query_references_include_only_names_that_are_readings(sql: str, expected: str) -> None:
    references = list_query_references("the query", sql)
    assert " ".join(f"{kind.name}:{name}" for _, kind, name, _ in references if kind is not Kind.TABLE) == expected


def test_query_references_leave_out_common_table_expressions_and_the_catalog() -> None:
    references = list_query_references("the query", "WITH a AS (FROM Doors) FROM a, information_schema.tables")
    assert references == [Reference("the query", Kind.TABLE, "doors")]


@pytest.mark.parametrize(
    ("kind", "name", "expected"),
    [
        (Kind.EXPIRING_TABLE, "reading", "table 'reading', which does not exist; did you mean 'readings'?"),
        (Kind.EXPIRING_TABLE, "sites", "table 'sites', which has no time column, so none of its rows expire"),
        (Kind.EXPIRING_TABLE, "wide", "table 'wide', which is a view and stores no rows; name the tables that it"),
        (Kind.TABLE, "site", "table 'site', which does not exist; did you mean 'sites'?"),
        (Kind.STREAM, "door", "stream 'door', which no device has sent yet; did you mean 'doors'?"),
        (Kind.STREAM, "totals", "stream 'totals', which is a table that no device sends to"),
        (Kind.READING, "Temperature", "'Temperature', which no device has sent yet; did you mean 'temperature'?"),
        (Kind.READING, "temp", "'temp', which no device has sent yet; did you mean 'temperature'?"),
        (Kind.READING, "rpm", "'rpm', which no device has sent yet; existing readings: state, temperature"),
        (Kind.READING, "mode", "reading 'mode', which has only text values"),
        (Kind.TEXT_READING, "temperature", "reading 'temperature', which has only numeric values"),
        (Kind.WIDE_COLUMN, "temperature_2", "did you mean 'temperature'?"),
    ],
)
def test_unmatched_name_is_explained(filled_lake: Commits, kind: Kind, name: str, expected: str) -> None:
    (warning,) = check_names(filled_lake.snapshot(), [Reference("the rule", kind, name)])
    assert str(warning).startswith("the rule names the ")
    assert expected in str(warning)


def test_names_that_exist_give_no_warning(filled_lake: Commits) -> None:
    names = {
        Kind.EXPIRING_TABLE: "readings readings_1m dead_letters doors totals",
        Kind.TABLE: "sites wide devices device_readings readings_1m_partials skipped",
        Kind.STREAM: "doors Doors readings",
        Kind.STREAM_TABLE: "doors wide totals",
        Kind.READING: "temperature state",
        Kind.TEXT_READING: "mode",
        Kind.WIDE_COLUMN: "Temperature mode state_text",
    }
    references = [Reference("the rule", kind, name) for kind in names for name in names[kind].split()]
    assert check_names(filled_lake.snapshot(), references) == []


def test_empty_lake_warns_only_about_names_that_resemble_an_existing_one(lake: Commits) -> None:
    references = [Reference("a", Kind.EXPIRING_TABLE, "reading"), Reference("b", Kind.TABLE, "worn"), *reading("rpm")]
    references += [Reference("c", Kind.STREAM, "doors")]
    assert [warning.name for warning in check_names(lake.snapshot(), references)] == ["reading"]
    lake.write({"readings": readings_named("temperature")})
    assert len(check_names(lake.snapshot(), references)) == len(references)


def test_warning_clears_when_the_reading_is_in_uncommitted_rows(lake: Commits) -> None:
    lake.write({"readings": readings_named("temperature")})
    checker = NameChecker()
    assert checker.check(lake.snapshot(), reading("rpm"))
    link = PositionUpdate(
        job="readings", partition=0, origin_transaction=0, offset=1, topic_id="", last_record_crc=0, state=b""
    )
    assert lake.expose_uncommitted({"readings": readings_named("rpm")}, [link])
    assert checker.check(lake.snapshot(), reading("rpm")) == []


def test_each_file_is_read_once_and_none_after_the_name_is_found(lake: Commits, files_read: list[str]) -> None:
    checker = NameChecker()
    for name in ("a", "b", "rpm", "c", "d"):
        lake.write({"readings": readings_named(name)})
        checker.check(lake.snapshot(), reading("rpm"))
        checker.check(lake.snapshot(), reading("rpm"))
    assert files_read == lake.snapshot().files("readings")[:1:-1]
    assert not {file for file, _ in distinct_values._cache} & {*files_read}


def test_search_is_limited_to_the_newest_files_and_says_so(
    lake: Commits, files_read: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reading_names, "FILES_MAX", 3)
    monkeypatch.setattr(reading_names, "FILES_PER_SEARCH", 2)
    for name in ("oldest", "rare", "a", "b"):
        lake.write({"readings": readings_named(name)})
    checker = NameChecker()
    assert [checker.check(lake.snapshot(), reading("rare")) for _ in range(2)] == [None, []]
    files_read.clear()
    (warning,) = check_names(lake.snapshot(), reading("oldest"))
    assert (warning.reason, len(files_read)) == ("is not among the newest readings", 3)


def test_requested_name_is_found_among_more_names_than_are_remembered(lake: Commits) -> None:
    lake.write({"readings": readings_named(*(f"n{number}" for number in range(reading_names.NAMES_MAX)), "rpm")})
    assert check_names(lake.snapshot(), reading("rpm")) == []


def test_damaged_file_withholds_only_warnings_about_readings(lake: Commits, caplog: pytest.LogCaptureFixture) -> None:
    lake.write({"readings": readings_named("rpm")})
    Path(lake.snapshot().files("readings")[0]).write_bytes(b"damaged")
    warnings = check_names(lake.snapshot(), [*reading("rpm"), Reference("a", Kind.TABLE, "worn")])
    assert [warning.name for warning in warnings] == ["worn"]
    assert "cannot check the names of readings in table readings" in caplog.text


def test_number_of_warnings_is_limited(filled_lake: Commits) -> None:
    references = [Reference("the rule", Kind.READING, f"r{number}") for number in range(10_000)]
    assert len(check_names(filled_lake.snapshot(), references)) == WARNINGS_MAX


def test_watch_logs_a_warning_once_while_rows_arrive(lake: Commits, caplog: pytest.LogCaptureFixture) -> None:
    watch = NameWatch(lake, lambda _: reading("rpm"))
    assert watch.fields() == {"warnings": None}
    for name in "ab":
        lake.write({"readings": readings_named(name)})
        watch.check()
    assert caplog.text.count("the rule names the reading 'rpm'") == 1


def test_lake_maintain_warns_about_retention_and_exits_0(lake: Commits, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["lake", "maintain", "--once", "--retention", "reading=30d", "--dir", lake.location]) == 0
    assert "warning: --retention names the table 'reading'" in capsys.readouterr().err


@pytest.mark.parametrize(
    "sql",
    [
        "FROM pumps",
        'FROM "Old Pumps"',
        "FROM main.Pumps",
        "FROM doors, pumps",
        'FROM "a.b"',
        "FROM hop(pumps, length := INTERVAL '2 s', every := INTERVAL '1 s')",
    ],
)
def test_missing_table_is_recognized_in_any_wording(filled_lake: Commits, sql: str) -> None:
    snapshot = filled_lake.snapshot()
    with pytest.raises(RejectError) as raised:
        snapshot.query(sql).arrow()
    mention = RejectError(str(raised.value))
    raised.value.args = ("any text",)

    assert is_missing_name_error(snapshot, sql, raised.value), mention
    assert not is_missing_name_error(snapshot, sql, mention)
