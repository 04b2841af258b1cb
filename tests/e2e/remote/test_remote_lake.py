"""Compare a lake that is read through its console with the same lake opened locally."""

import inspect
import re
import runpy
import shlex
import shutil
import threading
import zipfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import lake
from edgewater.cli.main import main
from edgewater.errors import EdgewaterError, LimitError, RejectError, RetryError, StopError
from edgewater_server.console import network_sql
from edgewater_server.console.sql import arrow_api, arrow_commands, kept_snapshots
from edgewater_server.console.users import remove_user, set_password
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.project_zone import record_timezone
from lake.query.errors import QueryCancelledError, QueryTimeoutError, QueryTooLargeError
from lake.remote.api import RemoteLake
from lake.tables.aggregate import partials_from
from tests.support.data.lake_rows import START_US, readings
from tests.support.pages import blocks_of
from tests.support.processes import ROOT
from tests.support.services.served_console import PASSWORD, USER, ServedConsole, serve_console
from tests.support.wait import until

START = datetime.fromtimestamp(START_US / 1e6, UTC)
ORDERED = "SELECT ts, device, name, value FROM readings ORDER BY ALL"
TYPES = """
    SELECT 'nan'::DOUBLE a, NULL b, 2::HUGEINT ** 9 c, sum(3) d, 1.50 e, 'ä\n"'::TEXT f, '\\xff'::BLOB g,
        'infinity'::TIMESTAMPTZ h, DATE '2026-01-02' i, TIME '01:02:03' j, INTERVAL '1 month 2 days' k, [1, NULL] l,
        {'x': [1]} m, MAP {'k': 1} n, 'b'::ENUM('a', 'b') o, union_value(u := 1) p, [1, 2]::INT[2] q, '{}'::JSON r,
        '00000000-0000-0000-0000-000000000001'::UUID s, ['b'::ENUM('a', 'b')] t, 1 a
"""
ENDLESS = "SELECT count(*) FROM range(10000000000000) WHERE random() < 0"
ENDLESS_ROWS = "SELECT random() FROM range(10000000000000)"
LATE_ERROR = "SELECT CASE WHEN range < 2400000 THEN range ELSE error('late') END FROM range(3000000)"
PARAMETERS = [
    None, True, 0, -(2**70), 0.1, float("nan"), float("-inf"), "", "2026-01-01", "ä'\0", b"\0\xff", bytearray(b"a"),
    Decimal("1.50"), date(2026, 1, 2), datetime(2026, 1, 2, 3, 4, 5, 6),  # noqa: DTZ001 - a TIMESTAMP has no zone
    datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")), time(1, 2, 3, 4), time(1, tzinfo=UTC),
    timedelta(days=-40, microseconds=1), UUID(int=7), [], [1, None], ("a", "b"), [[START]], {"a": 1, "b": [2.5]},
    np.float64(1.5), np.array([1, 2]), np.datetime64("2026-01-02"), pd.Timestamp(START), pd.Timedelta(1, "s"), pd.NaT,
    pd.NA,
]  # fmt: skip


@pytest.fixture(scope="module")
def console(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedConsole]:
    directory = tmp_path_factory.mktemp("stack")
    with lake.open(directory / "lake", create=True) as here:
        for device in ("cellar", "=attic"):
            rows = readings(60, device=device, step_us=3_600_000_000)
            here.commit({"readings": rows, "readings_1m": partials_from(rows)})
        here.commit({"notes": pa.table({"text": ["old"]})})
    commits = open_commits(directory)
    update_registry(commits, {"cellar": {"a.unit": "bar"}}, START)
    commits.close()
    with serve_console(directory) as served:
        yield served


@pytest.fixture(scope="module")
def local(console: ServedConsole) -> lake.Lake:
    return lake.open(console.directory)


@pytest.fixture(scope="module")
def remote(console: ServedConsole) -> lake.Lake:
    return console.open()


def observe(call: Callable[[], Any]) -> object:
    """Return the outcome of `call` in a form that can be compared, even if it has NaN."""
    try:
        value = call()
    except EdgewaterError as error:
        return type(error), str(error)
    if isinstance(value, lake.Result | pa.Table):
        result = value if isinstance(value, lake.Result) else lake.Result(value)
        return type(value), result.schema, result.json()
    return value


def read_stream(here: lake.Lake, sql: str, **keywords: Any) -> pa.Table:
    with here.snapshot().stream(sql, **keywords) as result:
        return pa.Table.from_batches(list(result), result.schema)


def scan_readings(here: lake.Lake, *arguments: Any, **keywords: Any) -> pa.Table:
    return here.table("readings").scan(*arguments, **keywords).arrow()


def test_viewer_gets_the_local_results_over_tls_and_cannot_write(local: lake.Lake, remote: lake.Lake) -> None:
    assert remote.lake_id == local.lake_id
    assert len(remote.query(ORDERED)) == 120
    sql = "SELECT ts::DATE AS day, sum(value) FROM readings WHERE ts >= ? GROUP BY ALL ORDER BY ALL"
    for call in (
        lambda here: here.query(TYPES),
        lambda here: here.query(sql, [START], timezone="Asia/Kolkata"),
        lambda here: scan_readings(here, device="cellar", end=START + timedelta(days=1)),
        lambda here: here.table("wide").scan(device="cellar", start=START, timezone="Asia/Kolkata"),
        lambda here: read_stream(here, ORDERED),
    ):
        assert observe(lambda call=call: call(remote)) == observe(lambda call=call: call(local))
        assert len(call(remote)) > 0
    with pytest.raises(RejectError, match="one SELECT statement"):
        remote.query("DELETE FROM readings")
    for method in (remote.transaction, remote.transact, remote.commit, remote.check, remote.maintain):
        with pytest.raises(RejectError, match="is read-only"):
            method()


def query_in_assigned_zone(here: lake.Lake) -> tuple[str, str]:
    snapshot = here.snapshot()
    snapshot.timezone = "asia/kolkata"
    here.snapshot()  # This releases the snapshots that are not in use.
    return snapshot.timezone, snapshot.query(ORDERED).csv()


RESULTS: dict[str, Callable[[Any], Any]] = {
    "no rows": lambda here: here.query(f"{TYPES} LIMIT 0"),
    "rare types": lambda here: here.query(
        "SELECT '101'::BIT, 5::UHUGEINT, '01:00:00+02'::TIMETZ, '2026-01-01'::TIMESTAMP_NS, [union_value(u := 1)]"
    ),
    "views": lambda here: here.query("FROM wide ORDER BY ALL LIMIT 5"),
    "named parameters": lambda here: here.query("SELECT $b, $a", {"a": 1, "b": "x"}),
    "generous limits": lambda here: here.query("SELECT 1", timeout_s=1e6, memory_bytes=2e10),
    "zone": lambda here: here.query("SELECT min(ts), min(ts)::DATE FROM readings", timezone="pacific/auckland"),
    "stream in a zone": lambda here: read_stream(here, ORDERED, timezone="Asia/Kolkata", batch_rows=7),
    "describe": lambda here: here.snapshot().describe(f"SELECT now(), ({ENDLESS}) + ?", [1], timezone="Asia/Tokyo"),
    "schema": lambda here: [(field, field.metadata) for field in here.table("readings_1m").schema],
    "scan": scan_readings,
    "scan with all arguments": lambda here: scan_readings(
        here, ("device", "ts"), "=attic", "2026-09-22T02:00+02:00", START + timedelta(hours=30), timezone="Asia/Kolkata"
    ),
    "scan of a view": lambda here: here.table("latest").scan(["device", "ts", "value"]),
    "schema of a view": lambda here: here.table("wide").schema,
    "scan without rows": lambda here: scan_readings(here, device=""),
    "scan of a mergeable table": lambda here: here.snapshot().scan("readings_1m", device="cellar").sort_by("minute"),
    "scan with numpy's strings": lambda here: scan_readings(here, [*np.array(["device", "ts"])], np.str_("cellar")),
    "numpy's numbers": lambda here: here.snapshot(np.int64(1)).query(ORDERED, timeout_s=np.float64(99)),
    "infinite time limit": lambda here: here.query("SELECT 1", timeout_s=float("inf")),
    "at a number": lambda here: here.snapshot(1).query(ORDERED),
    "at a number as text": lambda here: here.snapshot("2").query(ORDERED),
    "at a time": lambda here: here.snapshot(datetime.now(ZoneInfo("Asia/Kolkata"))).query(ORDERED),
    "at a relative time": lambda here: here.snapshot("0 seconds ago").query(ORDERED),
    "classes": lambda here: (type(here.snapshot()), isinstance(here.table("notes"), lake.Table)),
    "rows": lambda here: [here.snapshot(2).rows(table) for table in ("readings", "readings_1m")],
    "zone of a snapshot": query_in_assigned_zone,
    "attributes": lambda here: [(one := here.snapshot(3)).transaction, one.tables, one.versions, one.timezone],
}
ERRORS: dict[str, Callable[[Any], Any]] = {
    "syntax": lambda here: here.query("SELEC 1"),
    "column": lambda here: here.query("SELECT valu FROM readings"),
    "two statements": lambda here: here.query("SELECT 1; SELECT 2"),
    "file": lambda here: here.query("FROM read_text('no-such-file')"),
    "missing parameter": lambda here: here.query("SELECT ?, ?", [1]),
    "huge parameter": lambda here: here.query("SELECT ?", [2**200]),
    "late error": lambda here: here.query(LATE_ERROR),
    "time limit": lambda here: here.query(ENDLESS, timeout_s=0.05),
    "invalid time limit": lambda here: here.query("SELECT 1", timeout_s=float("nan")),
    "invalid memory": lambda here: here.query("SELECT 1", memory_bytes=1),
    "unknown zone": lambda here: here.query("SELECT 1", timezone="Berlin"),
    "table": lambda here: here.table("reading"),
    "rows of no table": lambda here: here.snapshot().rows("reading"),
    "scan column": lambda here: here.table("readings").scan(["valu"]),
    "scan device": lambda here: here.table("notes").scan(device="cellar"),
    "scan time": lambda here: here.table("readings").scan(start=START.replace(tzinfo=None)),
    "scan without times": lambda here: here.table("notes").scan(end=START),
    "at zero": lambda here: here.snapshot(0),
    "at a later number": lambda here: here.snapshot(999),
    "at an earlier time": lambda here: here.snapshot(START - timedelta(days=999)),
    "at a time without zone": lambda here: here.snapshot(START.replace(tzinfo=None)),
    "at nonsense": lambda here: here.snapshot("soon"),
}


@pytest.mark.parametrize("case", RESULTS)
def test_result_is_the_local_one(local: lake.Lake, remote: lake.Lake, case: str) -> None:
    expected = RESULTS[case](local)
    assert observe(lambda: RESULTS[case](remote)) == observe(lambda: expected)


@pytest.mark.parametrize("case", ERRORS)
def test_error_has_the_local_class_and_message(local: lake.Lake, remote: lake.Lake, case: str) -> None:
    with pytest.raises(EdgewaterError) as expected:
        ERRORS[case](local)
    assert observe(lambda: ERRORS[case](remote)) == (expected.type, str(expected.value))


@pytest.mark.extended
def test_parameters_keep_their_types_and_values(local: lake.Lake, remote: lake.Lake) -> None:
    sql = "SELECT typeof($1), $1::VARCHAR"
    for value in PARAMETERS:
        assert remote.query(sql, [value]).dicts() == local.query(sql, [value]).dicts(), value
    for here in (local, remote):
        for value in (Path("a"), {1}, np.int64(1), "\ud800"):
            with pytest.raises(RejectError):
                here.query(sql, [value])


@pytest.mark.extended
@pytest.mark.parametrize(
    ("sql", "kind"),
    [("SELECT list(range) FROM range(100000000)", QueryTooLargeError), ("FROM range(10000000)", LimitError)],
)
def test_memory_limit_gives_the_local_class(local: lake.Lake, remote: lake.Lake, sql: str, kind: type) -> None:
    for here in (local, remote):
        with pytest.raises(kind):
            here.query(sql, memory_bytes=64_000_000)


def test_open_and_query_start_from_the_recorded_zone(tmp_path: Path, capsys: Any) -> None:
    with open_commits(tmp_path / "lake", create=True) as commits:
        record_timezone(commits, "Asia/Kolkata")
    sql = "SELECT hour(TIMESTAMPTZ '2026-03-01 20:00Z') AS hour"

    with serve_console(tmp_path, secured=False) as served:
        for options, zone, hour in (([], None, 1), (["--timezone", "UTC"], "UTC", 20)):
            assert lake.open(served.url, timezone=zone).query(sql).dicts() == [{"hour": hour}]
            assert main(["query", sql, "--dir", served.url, "--format", "csv", *options]) == 0
            assert capsys.readouterr().out.split() == ['"hour"', str(hour)]

        # By the clocks of UTC, this time would be hours ahead, and so would select the latest snapshot.
        earlier = f"{datetime.now(ZoneInfo('Asia/Kolkata')) - timedelta(hours=1):%Y-%m-%d %H:%M}"
        outcomes = [
            observe(lambda place=place, at=at: lake.open(place).snapshot(at).transaction)
            for place in (served.url, tmp_path)
            for at in (earlier, f"{earlier}+05:30")
        ]
        assert outcomes == [outcomes[-1]] * 4


@pytest.mark.extended
def test_zone_of_open_applies_to_queries_snapshots_and_scans(console: ServedConsole) -> None:
    local, remote = lake.open(console.directory, timezone="Asia/Kolkata"), console.open(timezone="Asia/Kolkata")
    for call in (lambda here: here.query(ORDERED).arrow(), lambda here: read_stream(here, ORDERED), scan_readings):
        assert call(remote).schema.field("ts").type.tz == "Asia/Kolkata"
        assert call(remote) == call(local)

    last = scan_readings(local)["ts"][-1].as_py()
    since_last = [here.table("readings").scan(start=last.replace(tzinfo=None)).arrow() for here in (remote, local)]
    assert since_last[0] == since_last[1]
    assert min(since_last[0]["ts"].to_pylist()) == last


@pytest.mark.parametrize(
    "options",
    [
        [], ["--format", "csv"], ["--format", "csv", "--spreadsheet"], ["--format", "json"], ["--chart"],
        ["--at", "1"], ["--at", "99"], ["--timezone", "Asia/Kolkata"], ["--memory", "1MB"],
        *(["--output", f"out.{kind}", "--timezone", "Europe/Berlin"] for kind in ("txt", "csv", "json", "xlsx")),
        ["--output", "out.parquet"],
    ],
    ids=" ".join,
)  # fmt: skip
def test_query_command_writes_the_local_output(
    console: ServedConsole, options: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("EDGEWATER_PASSWORD", PASSWORD)
    outcomes = []
    for source in (["--dir", str(console.directory)], ["--dir", console.url, "--user", USER, "--ca", str(console.ca)]):
        status = main(["query", ORDERED, *source, *options])
        outcomes.append((status, capsys.readouterr(), [take_file(file) for file in tmp_path.glob("out.*")]))
    assert outcomes[1] == outcomes[0]
    status, printed, files = outcomes[1]
    assert status == (1 if {"99", "1MB"} & {*options} else 0), printed
    assert len(files) == ("--output" in options)
    assert options or " bar" in printed.out


@pytest.mark.parametrize(
    ("sql", "heading"),
    [
        ("SELECT count(*) AS n FROM readings", "n"),
        ("SELECT device, max(value) AS a FROM readings WHERE device = 'cellar' GROUP BY 1", "a (bar)"),
    ],
)
def test_query_command_looks_up_the_units_of_columns_through_a_console(
    console: ServedConsole, sql: str, heading: str, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    monkeypatch.setenv("EDGEWATER_PASSWORD", PASSWORD)
    assert main(["query", sql, "--dir", str(console.directory)]) == 0
    local_output = capsys.readouterr()

    assert main(["query", sql, "--dir", console.url, "--user", USER, "--ca", str(console.ca)]) == 0
    assert capsys.readouterr() == local_output
    assert local_output.out.splitlines()[0].endswith(heading)


def test_remote_snapshot_says_that_it_has_no_files(remote: lake.Lake) -> None:
    with pytest.raises(RejectError, match="does not serve the files of 'readings'"):
        remote.snapshot().files("readings")


def test_remote_lake_replaces_every_method_that_needs_a_local_lake() -> None:
    local_methods = {name for name, method in vars(lake.Lake).items() if inspect.isfunction(method)}
    inherited = local_methods - vars(RemoteLake).keys()
    assert [name for name in inherited if "_commits" in inspect.getsource(getattr(lake.Lake, name))] == []


def take_file(file: Path) -> object:
    """Return the content of a file, and delete it."""
    if file.suffix == ".xlsx":
        # The other members record when the file was written.
        with zipfile.ZipFile(file) as archive:
            content = {name: archive.read(name) for name in archive.namelist() if name.startswith("xl/")}
    else:
        content = pq.read_table(file) if file.suffix == ".parquet" else file.read_bytes()
    file.unlink()
    return content


@pytest.mark.extended
def test_query_command_keeps_the_old_file_after_a_late_error(
    console: ServedConsole, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    for name, value in {"USER": USER, "PASSWORD": PASSWORD, "CA": str(console.ca)}.items():
        monkeypatch.setenv(f"EDGEWATER_{name}", value)
    (tmp_path / "out.parquet").write_text("old")
    assert main(["query", LATE_ERROR, "--dir", console.url, "--output", str(tmp_path / "out.parquet")]) == 1
    assert "the query failed: late" in capsys.readouterr().err
    assert (tmp_path / "out.parquet").read_text() == "old"


@pytest.mark.extended
def test_notebook_section_of_the_manual_runs(
    console: ServedConsole, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    page = (ROOT / "docs" / "query.md").read_text("utf-8")
    section = re.sub(r"https://[\w.:-]+", console.url, page[page.index("## Notebooks") :])
    monkeypatch.chdir(tmp_path)
    shutil.copy(console.directory / "console" / "authorities.pem", tmp_path)
    monkeypatch.setattr("getpass.getpass", lambda *_: PASSWORD)
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    Path("notebook.py").write_text(next(block.text for block in blocks_of(section) if block.title == "notebook.py"))
    names = runpy.run_path("notebook.py")
    assert (len(names["frame"]), len(names["series"]), capsys.readouterr().out) == (2, 60, "120\n")
    (command,) = re.findall(r"^    edgewater (query .*)", section, re.MULTILINE)
    assert main(shlex.split(command)) == 0
    assert pq.read_table("readings.parquet").num_rows == 120


@pytest.mark.extended
def test_stream_has_batches_of_at_most_the_given_size(remote: lake.Lake) -> None:
    with remote.snapshot().stream(ORDERED, batch_rows=50) as result:
        assert [batch.num_rows for batch in result] == [50, 50, 20]


@pytest.mark.extended
def test_snapshot_and_table_do_not_see_later_transactions(local: lake.Lake, remote: lake.Lake) -> None:
    snapshot, table = remote.snapshot(), remote.table("notes")
    local.commit({"notes": pa.table({"text": ["new"]})})
    assert (len(snapshot.query("FROM notes")), len(table.scan()), len(remote.query("FROM notes"))) == (1, 1, 2)


@pytest.mark.extended
def test_stream_keeps_its_snapshot_until_it_is_read(remote: lake.Lake) -> None:
    streams = [remote.snapshot().stream("SELECT ? AS n", [number]) for number in range(3)]
    for number, stream in enumerate(streams):
        with stream as result:
            assert [batch.to_pylist() for batch in result] == [[{"n": number}]]


@pytest.mark.extended
def test_snapshot_survives_compaction_and_says_when_its_files_are_gone(tmp_path: Path) -> None:
    with lake.open(tmp_path / "lake", create=True) as local, serve_console(tmp_path, secured=False) as console:
        for number in range(12):
            local.commit({"readings": readings(5, device=f"d{number}")})
        snapshots, files = [local.snapshot(), lake.open(console.url).snapshot()], local.snapshot().files("readings")
        local.commit({"readings": readings(5, device="late")})
        local.maintain()
        assert not {*files} & {*local.snapshot().files("readings")}
        assert [len(snapshot.query(ORDERED)) for snapshot in snapshots] == [60, 60]
        Path(files[0]).unlink()
        for snapshot in snapshots:
            with pytest.raises(RejectError, match="not there any more; take a newer snapshot"):
                snapshot.query(ORDERED)
            with pytest.raises(RejectError, match="not there any more; take a newer snapshot"):
                snapshot.scan("readings")


@pytest.mark.extended
def test_snapshot_in_use_survives_many_discarded_ones_but_not_many_kept_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kept_snapshots, "SNAPSHOTS_MAX", 4)
    # The shared console still keeps the snapshots of other tests.
    with lake.open(tmp_path / "lake", create=True), serve_console(tmp_path, secured=False) as console:
        remote = lake.open(console.url)
        first = remote.snapshot()
        for _ in range(kept_snapshots.SNAPSHOTS_MAX + 1):
            remote.snapshot()
        assert len(first.query("SELECT 1")) == 1
        kept = [remote.snapshot() for _ in range(kept_snapshots.SNAPSHOTS_MAX)]
        with pytest.raises(RejectError, match="the snapshot has expired"):
            first.query("SELECT 1")
        assert len(kept[0].query("SELECT 1")) == 1


@pytest.mark.extended
def test_consoles_limits_apply_whatever_the_client_allows(remote: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(LimitError, match="the query's length of 100008") as raised:
        remote.query("SELECT 1" + " " * 100_000)
    assert (raised.value.value, raised.value.limit) == (100_008, 100_000)
    with pytest.raises(LimitError, match="the query and its parameters"):
        remote.query("SELECT ?", ["x" * 5_000_000])
    monkeypatch.setattr(network_sql, "MEMORY_BYTES", 64_000_000)
    with pytest.raises(QueryTooLargeError, match="only on the server itself"):
        remote.query("SELECT list(range) FROM range(20000000)", memory_bytes=10**10)
    table = remote.table("readings")
    monkeypatch.setattr(network_sql, "TIMEOUT_S", 1e-9)
    with pytest.raises(QueryTimeoutError, match="only on the server itself"):
        remote.query(ENDLESS, timeout_s=999)
    with pytest.raises(QueryTimeoutError):
        table.scan()


@pytest.fixture
def running(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Provide a list with an item for each command that the console is running. The time limit ends none of them."""
    commands: list[object] = []
    run = arrow_api.ArrowApi._run

    def counted(*arguments: Any) -> None:
        commands.append(None)
        try:
            run(*arguments)
        finally:
            commands.pop()

    monkeypatch.setattr(arrow_api.ArrowApi, "_run", counted)
    monkeypatch.setattr(network_sql, "TIMEOUT_S", 9999)
    monkeypatch.setattr(arrow_api, "SEND_TIMEOUT_S", 9999)
    return commands


@pytest.mark.extended
def test_leaving_a_stream_early_stops_its_query(remote: lake.Lake, running: list[object]) -> None:
    with remote.snapshot().stream(ENDLESS_ROWS) as result:
        assert next(iter(result)).num_rows == arrow_commands.BATCH_ROWS
        assert running
    until(lambda: not running, what="the end of the query")


@pytest.mark.extended
def test_cancel_stops_a_query_that_has_sent_nothing_yet(remote: lake.Lake, running: list[object]) -> None:
    snapshot, cancel = remote.snapshot(), threading.Event()
    until(lambda: not running, what="the end of the first command")
    with ThreadPoolExecutor(1) as pool:
        query = pool.submit(snapshot.query, ENDLESS, cancel=cancel)
        try:
            until(lambda: running, what="the start of the query")
        finally:
            cancel.set()
        assert isinstance(query.exception(), QueryCancelledError)
    until(lambda: not running, what="the end of the query")


@pytest.mark.extended
def test_client_that_stops_reading_frees_its_slot_at_the_time_limit(remote: lake.Lake, running: list[object]) -> None:
    with remote.snapshot().stream(ENDLESS_ROWS, timeout_s=1) as result:
        until(lambda: not running, what="the end of the query")
        with pytest.raises(QueryTimeoutError):
            list(result)


@pytest.mark.extended
def test_third_query_is_told_to_retry(remote: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    snapshot = remote.snapshot()
    with snapshot.stream(ENDLESS_ROWS), snapshot.stream(ENDLESS_ROWS), monkeypatch.context() as patch:
        patch.setattr(arrow_api, "WAIT_S", 0.01)
        with pytest.raises(RetryError, match="2 other remote queries are running"):
            remote.query("SELECT 1")
    assert len(remote.query("SELECT 1")) == 1


@pytest.mark.extended
def test_bug_in_the_console_gives_an_error_and_frees_the_slot(
    remote: lake.Lake, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for name, message in (("run_command", "HTTP status 500"), ("encode_stream", "was cut off")):
        with monkeypatch.context() as patch:
            patch.setattr(arrow_commands, name, lambda *_: 1 / 0)
            with pytest.raises(RetryError, match=message):
                remote.query("SELECT 1")
    until(lambda: caplog.text.count("ZeroDivisionError: ") >= 2, what="the tracebacks")
    assert len(remote.query("SELECT 1")) == 1


def test_signing_in_needs_a_trusted_certificate_and_a_current_password(console: ServedConsole) -> None:
    with pytest.raises(StopError, match=r"certificate of .* is not trusted.*authorities\.pem"):
        console.open(ca=None)
    with pytest.raises(StopError, match="requires a console user"):
        console.open(user=None, password=None)
    with pytest.raises(StopError, match="the name or the password is wrong"):
        console.open(password=PASSWORD.upper())
    with pytest.raises(RetryError, match="use https://"):
        lake.open(console.url.replace("https", "http"))
    set_password(console.directory, "ben", PASSWORD, "look")
    snapshot = console.open(user="ben").snapshot()
    remove_user(console.directory, "ben")
    with pytest.raises(StopError, match="cannot sign in"):
        snapshot.query("SELECT 1")


@pytest.mark.extended
def test_console_without_users_serves_this_machine_and_says_when_it_has_no_lake(tmp_path: Path) -> None:
    with serve_console(tmp_path, secured=False) as console:
        with pytest.raises(StopError, match="there is no lake in"):
            lake.open(console.url)
        lake.open(tmp_path / "lake", create=True)
        assert lake.open(console.url + "/").snapshot().scan("readings").num_rows == 0
        with pytest.raises(StopError, match=r"does not accept TLS.*use http://"):
            lake.open(console.url.replace("http", "https"))
        with pytest.raises(StopError, match="is not a console"):
            lake.open(console.url + "/devices.html")
    with pytest.raises(RetryError, match=r"cannot reach .* Connection refused"):
        lake.open(console.url)
