"""Format detection and reading, tested on small files that each show one peculiarity of real files."""

import bz2
import gzip
import lzma
import tarfile
import zipfile

import msgspec
import pytest

from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats import FileOptions, FilePosition, Plan, Question, plan_file, plan_to_arguments, read_batches
from edgewater.file_formats.planning import column_profile
from edgewater.file_formats.planning.plan_description import format_timestamp
from edgewater.file_formats.reading import parquet_rows, spreadsheet_rows


def read(path, **options):
    """Return the plan and its readings as (time, device, name, value), sorted by time."""
    plan = plan_file(path, FileOptions(**options))
    assert isinstance(plan, Plan), plan.text()
    return plan, rows_of(plan, path)


def rows_of(plan, path, after=None):
    """Return the readings after a position, asserting that no row is rejected."""
    found = []
    for batch in read_batches(plan, path, after):
        assert not batch.rejected
        for part in batch.numbers + batch.texts:
            for ts, code, value in zip(part.ts_us, part.codes, part.values, strict=True):
                found.append((format_timestamp(ts)[5:16], part.names[code], value))
    return sorted(found, key=lambda row: (row[0], row[1]))


@pytest.fixture
def saved(tmp_path):
    """A function that writes its argument to a file and returns the path."""

    def save(text, encoding="utf-8"):
        path = tmp_path / "file"
        path.write_bytes(text if isinstance(text, bytes) else text.encode(encoding))
        return path

    return save


TWO = [("03-13 08:00", "t", 21.5), ("03-13 08:15", "t", 21.75)]
PLAIN = "time,t\n2024-03-13 08:00,21.5\n2024-03-13 08:15,21.75\n"


@pytest.mark.parametrize(
    "times",
    [
        ("2024-03-13T08:00:00Z", "2024-03-13T08:15:00Z"),
        ("2024-03-13T03:00:00-05:00", "2024-03-13T09:15:00+01:00"),
        ("2024-03-13 03:00:00 EST", "2024-03-13 08:15:00 UTC"),
        ("13.03.2024 8:00", "13.03.2024 8:15"),
        ("13.03.2024 08.00", "13.03.2024 08.15"),
        ("03/13/24 08:00 AM", "03/13/24 08:15 AM"),
        ("13-Mar-2024 08:00:00", "13-Mar-2024 08:15:00"),
        ("13. März 2024 08:00", "13. März 2024 08:15"),
        ("Wed Mar 13 09:00:00 CET 2024", "Wed Mar 13 09:15:00 CET 2024"),
        ("Wed, 13 Mar 2024 08:00:00 GMT", "Wed, 13 Mar 2024 08:15:00 GMT"),
        ("2024年3月13日 08:00", "2024年3月13日 08:15"),
        ("202403130800", "202403130815"),
        ("20240313T080000Z", "20240313T081500Z"),
        ("1710316800", "1710317700.0"),
        ("1710316800000", "1710317700000"),
        ("1710316800000000000", "1710317700000000000"),
        ("638459136000000000", "638459145000000000"),
        ("45364.3333333333", "45364.34375"),
        ("2024-03-13 08:00-08:15", "2024-03-13 08:15-08:30"),
    ],
)
def test_timestamp_formats_give_the_same_readings(saved, times):
    text = f"time;t\n{times[0]};21.5\n{times[1]};21.75\n"
    assert read(saved(text))[1] == TWO


@pytest.mark.parametrize(
    "text",
    [
        "Station 12\nExported by hand\n\ntime,t\n2024-03-13 08:00,21.5\n2024-03-13 08:15,21.75\n",
        "# Station 12\ntime,t\n2024-03-13 08:00,21.5\n# battery changed\n2024-03-13 08:15,21.75\n",
        "time,t\n,°C\n2024-03-13 08:00,21.5\n2024-03-13 08:15,21.75\n",
        "time,t\n2024-03-13 08:00,21.5\ntime,t\n2024-03-13 08:15,21.75\n",
        'sep=;\n"time";"t"\n"2024-03-13 08:00";"21,5"\n"2024-03-13 08:15";"21,75"\n',
        "'time'|'t'\n'2024-03-13 08:00'|'21.5'\n'2024-03-13 08:15'|'21.75'\n",
        "time t\n2024-03-13T08:00 21.5\n2024-03-13T08:15 21.75\n",
        "time,t\r2024-03-13 08:00,21.5\r2024-03-13 08:15,21.75\r",
        "time,t,\n2024-03-13 08:00,21.5,\n2024-03-13 08:15,21.75,\n",
        "time,t\n2024-03-13 08:00,21,5\n2024-03-13 08:15,21,75\n",
        "year,month,day,hour,minute,t\n2024,3,13,8,0,21.5\n2024,3,13,8,15,21.75\n",
        "#YY MM DD hh mm t\n#yr mo dy hr mn degC\n2024 03 13 08 00 21.5\n2024 03 13 08 15 21.75\n",
        "Datum;Uhrzeit;t\n13.03.2024;08:00;21,5\n13.03.2024;08:15;21,75\n",
        '[{"time":"2024-03-13T08:00Z","t":21.5},\n{"time":"2024-03-13T08:15Z","t":"21.75"}]',
        '{\n "time": "2024-03-13T08:00Z",\n "t": 21.5\n}\n{\n "time": "2024-03-13T08:15Z",\n "t": 21.75\n}',
        '{"columns":["time","t"],"data":[[1710316800,21.5],[1710317700,21.75]]}',
        '[["time","t"],["2024-03-13T08:00Z",21.5],["2024-03-13T08:15Z",21.75]]',
        "       time       |   t\n------------------+-------\n 2024-03-13 08:00 |  21.5\n 2024-03-13 08:15 | 21.75\n",
        (
            "+------------------+-------+\n| time             | t     |\n+------------------+-------+\n"
            "| 2024-03-13 08:00 |  21.5 |\n| 2024-03-13 08:15 | 21.75 |\n+------------------+-------+\n"
        ),
        '{"hourly":{"time":["2024-03-13T08:00","2024-03-13T08:15"],"t":[21.5,21.75]}}',
        "time,name,value\n2024-03-13 08:00,t,21.5\n2024-03-13 08:15,t,21.75\n2024-03-13 08:20,u,\n",
    ],
)
def test_table_layouts_give_the_same_readings(saved, text):
    assert read(saved(text))[1] == TWO


def test_column_names_are_found_below_merged_heading_cells(saved):
    found = read(saved("time;Hall 3;\n;t;u\n2024-03-13 08:00;21.5;1\n2024-03-13 08:15;21.75;2\n"))[1]
    assert [row for row in found if row[1] != "u"] == TWO
    assert len(found) == 4


def test_spreadsheet_days_with_few_digits_round_to_whole_seconds(saved):
    """Otherwise 08:00 would be read as 07:59:59.97."""
    path = saved("time;t\n45364.333333;21.5\n45364.343750;21.75\n")
    plan = read(path, time_unit="days")[0]
    assert [ts % 60_000_000 for batch in read_batches(plan, path) for part in batch.numbers for ts in part.ts_us] == [
        0,
        0,
    ]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-32", "cp1252", "latin-1"])
def test_non_ascii_names_survive_each_encoding(saved, encoding):
    path = saved("Zeit;Wärme\n2024-03-13 08:00;21,5\n", encoding)
    assert read(path, encoding=encoding)[1] == [("03-13 08:00", "Wärme", 21.5)]


def by_arrow(codec):
    """Return a function that compresses with Arrow's zstd or lz4 codec."""

    def pack(data):
        arrow = pytest.importorskip("pyarrow")
        buffer = arrow.BufferOutputStream()
        with arrow.CompressedOutputStream(buffer, codec) as stream:
            stream.write(data)
        return buffer.getvalue().to_pybytes()

    return pack


def test_compression_is_detected_from_content(tmp_path, saved):
    for pack in (gzip.compress, bz2.compress, lzma.compress, by_arrow("zstd"), by_arrow("lz4")):
        assert read(saved(pack(PLAIN.encode())))[1] == TWO
    with zipfile.ZipFile(tmp_path / "z", "w") as archive:
        archive.writestr("data.csv", PLAIN)
    assert read(tmp_path / "z")[1] == TWO


@pytest.mark.parametrize("mode", ["w", "w:gz"])
def test_tar_archive_is_rejected(tmp_path, saved, mode):
    archive = tmp_path / "file.tar"
    with tarfile.open(archive, mode) as tar:
        tar.add(saved(PLAIN), "a.csv")
    with pytest.raises(StopError, match="is a tar archive; unpack it first"):
        plan_file(archive)


def test_parquet_keeps_utc_times_and_flattens_structs(tmp_path):
    pa = pytest.importorskip("pyarrow")
    pq = pytest.importorskip("pyarrow.parquet")
    us = pa.array([1710316800000000, 1710317700000000], pa.timestamp("us", "Europe/Berlin"))
    rows = pa.table({"when": us, "a": [{"b": 21.5}, {"b": None}], "big": [1, 12345678901234567]})
    pq.write_table(rows, tmp_path / "p")
    assert read(tmp_path / "p")[1] == [
        ("03-13 08:00", "a.b", 21.5),
        ("03-13 08:00", "big", 1.0),
        ("03-13 08:15", "big", 12345678901234568.0),
        ("03-13 08:15", "big", "12345678901234567"),
    ]


def test_comma_in_text_cell_among_numbers_is_decimal_or_asked_about(saved):
    line = '{"time":"2024-03-13T08:00Z","t":%s}\n{"time":"2024-03-13T08:15Z","t":%s}'
    assert read(saved(line % ("21.5", '"21,75"')))[1] == TWO
    question = plan_file(saved(line % ("21.125", '"1,250"')))
    assert isinstance(question, Question)
    assert question.answers[1].meaning == "1,250 is 1.250"
    assert read(saved(line % ("21.125", '"1,250"')), decimal=",")[1][0][2] == 21.125


def test_workbook_above_the_size_limit_is_rejected(tmp_path, monkeypatch):
    """Its cells are held in memory, and a small ZIP can contain very many."""
    pytest.importorskip("python_calamine")
    with zipfile.ZipFile(tmp_path / "x.xlsx", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("xl/worksheets/sheet1.xml", " " * 3_000_000)
    monkeypatch.setattr(spreadsheet_rows, "WORKBOOK_BYTES_MAX", 2 * limits.MIB)
    with pytest.raises(
        StopError, match=r"3 MiB of cells; the limit for a spreadsheet is 2 MiB: save its sheets as CSV"
    ):
        plan_file(tmp_path / "x.xlsx")


@pytest.mark.parametrize(
    ("cells", "values"),
    [
        (("980", "1,020"), [980, 1020]),
        (("1.234,5", "980"), [1234.5, 980]),
        (("1 234,5", "980,25"), [1234.5, 980.25]),
        (("1'234.5", "980"), [1234.5, 980]),
        (("0,125", "1,375"), [0.125, 1.375]),
        (("980 W", "1.5 kW"), [980, 1500]),
        (("48 %", "47 %"), [48, 47]),
        (("(3,50)", "2,25-"), [-3.5, -2.25]),
        (("\uff12\uff11\uff0e\uff15", "-2e3"), [21.5, -2000]),
        (("on", "off"), [1, 0]),
        (("21.5", "n/a"), [21.5]),
        (("21.5", "-999"), [21.5]),
        (("-9999.0", "-999"), []),
        (("\u22121,5", "2,25"), [-1.5, 2.25]),
        (("00E80000", "00380000"), ["00E80000", "00380000"]),
        (("idle", "7"), ["idle", 7]),
    ],
)
def test_number_format_is_decided_by_all_cells_of_a_column(saved, cells, values):
    text = f"time;v\n2024-03-13 08:00;{cells[0]}\n2024-03-13 08:15;{cells[1]}\n"
    assert [value for _, _, value in read(saved(text))[1]] == values


def of_days(name, days):
    """Return a table that numbers each date's rows from 1, with the same number as the value."""
    return f"date,{name},v\n" + "".join(f"{day},{at},{at}\n" for day in days for at in range(1, days[day] + 1))


def three_days(name, count):
    """Return such a table for three days with the given number of rows each."""
    return of_days(name, dict.fromkeys(("2024-03-13", "2024-03-14", "2024-03-15"), count))


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("t;v\n03/04/2024 08:00;1\n03/05/2024 08:00;2\n", ["--date-order dmy", "--date-order mdy"]),
        ("time;v\n2024-03-13;21,500\n2024-03-14;21,750\n", ["--decimal .", "--decimal ,"]),
        ("clock,v\n08:00,1\n08:15,2\n", ["--start DATE"]),
        ("elapsed_s;v\n0;1\n0.5;2\n", ["--start TIME"]),
        (
            "Von;Bis;v\n2024-03-13 08:00;2024-03-13 08:15;1\n2024-03-13 08:15;2024-03-13 08:30;1\n",
            ["--time Von", "--time Bis"],
        ),
        ("time;v\n2024-03-13 08:00 CST;1\n", ["--timezone America/Chicago", "--timezone Asia/Shanghai"]),
        (three_days("hour", 24), ["--interval 60", "--time date --time hour"]),
        (three_days("x", 24), ["--interval 60", "--time date"]),
        (three_days("period", 9), ["--interval MINUTES", "--time date"]),
        ("time,v\n1.71032E+12,1\n1.71032E+12,2\n", ["--time COLUMN", "--time-unit ms"]),
        ("time;v\n2024-03-13;-999\n2024-03-14;-150\n", ["--missing=-999", "--missing none"]),
        (
            "time;room;v\n2024-03-13;a;1\n2024-03-13;b;2\n2024-03-14;a;3\n2024-03-14;b;4\n",
            ["--device-column room", "--name-column room", "--accept same-time"],
        ),
    ],
)
def test_ambiguous_file_gives_a_question_whose_answers_give_different_plans(saved, text, options):
    path = saved(text)
    question = plan_file(path)
    assert isinstance(question, Question)
    assert [answer.option for answer in question.answers] == options
    rows = set()
    for answer in question.answers:
        if answer.value:
            value = tuple(answer.value.split("\n")) if answer.field in {"time", "missing", "accept"} else answer.value
            plan = plan_file(path, FileOptions(**{answer.field: value}))
            if answer.option == "--time date":  # This puts all rows of a day at one time, which is a second question.
                plan = plan_file(path, FileOptions(time=value, accept=("same-time",)))
            assert isinstance(plan, Plan)
            batch = next(read_batches(plan, path))
            rows.add(str(batch.numbers))
    assert len(rows) == sum(bool(answer.value) for answer in question.answers)


def test_last_row_can_decide_the_date_order(saved):
    days = "".join(f"{day:02}/01/2024 08:00,{day}\n" for day in (1, 2, 3, 4, 13))
    rows = read(saved("time,v\n" + "01/01/2024 07:00,0\n" * 20_000 + days))[1]
    assert rows[-1] == ("01-13 08:00", "v", 13)


def test_continuity_across_midnight_decides_the_date_order(saved):
    hours = "".join(f"01/{day:02}/2024 {hour:02}:00,1\n" for day in (1, 2, 3) for hour in range(24))
    plan, _ = read(saved("time,v\n" + hours))
    assert plan.time.order == "mdy"


@pytest.mark.parametrize(("name", "count"), [("Settlement Period", 48), ("Intervall", 96), ("half hour", 48)])
def test_numbered_intervals_become_timestamps_also_on_a_short_dst_day(saved, name, count):
    text = of_days(name, {"30/03/2024": count, "31/03/2024": count - count // 24})
    plan, rows = read(saved(text), timezone="Europe/London")
    minutes = 1440 // count
    assert plan.time.interval_us == minutes * 60_000_000
    assert [row[0] for row in rows[:2]] == ["03-30 00:00", f"03-30 00:{minutes}"]
    assert rows[-1] == (f"03-31 22:{60 - minutes}", "v", count - count // 24)


def test_interval_beyond_the_end_of_its_day_is_rejected(saved):
    """It would otherwise fall on the next day."""
    path = saved(of_days("period", {"30/03/2024": 48, "31/03/2024": 47}))
    plan = plan_file(path, FileOptions(timezone="Europe/London"))
    assert isinstance(plan, Plan)
    assert [bad.text for batch in read_batches(plan, path) for bad in batch.rejected] == ["31/03/2024,47,47"]


@pytest.mark.parametrize("newest_first", [False, True])
def test_repeated_dst_hour_is_resolved_by_row_order_per_device(saved, newest_first):
    local = ["01:30", "02:00", "02:30", "02:00", "02:30", "03:00"]
    rows = [f"2024-10-27 {time},{device},1\n" for time in local for device in "ab"]
    path = saved("time,d,v\n" + "".join(reversed(rows) if newest_first else rows))
    _, found = read(path, timezone="Europe/Berlin", device_column="d")
    utc = ["26 23:30", "27 00:00", "27 00:30", "27 01:00", "27 01:30", "27 02:00"]
    assert [row[0][3:] for row in found] == [time for time in utc for _ in "ab"]


def test_timestamps_in_the_skipped_dst_hour_ask_for_a_fixed_zone(saved):
    question = plan_file(
        saved("time,v\n2024-03-31 01:30,1\n2024-03-31 02:30,2\n"), FileOptions(timezone="Europe/Berlin")
    )
    assert isinstance(question, Question)
    assert question.answers[0].option == "--timezone Etc/GMT-1"


def test_plan_and_position_resume_after_a_json_round_trip(saved):
    lines = "".join(f"2024-10-27 {at // 60 % 24:02}:{at % 60:02}:00,{at}\n" for at in range(1440))
    path = saved("remark\n\ntime,v\n" + lines * 20)
    plan, everything = read(path, timezone="Europe/Berlin")
    first = next(read_batches(plan, path))
    plan = msgspec.json.decode(msgspec.json.encode(plan), type=Plan)
    position = msgspec.json.decode(msgspec.json.encode(first.position), type=FilePosition)
    assert 0 < position.row < plan.row_count
    rest = rows_of(plan, path, position)
    assert len(rest) == len(everything) - first.rows
    assert set(rest) <= set(everything)


def test_damaged_lines_are_rejected_and_other_rows_are_read(saved):
    path = saved('"time","v"\n"2024-03-13 08:0\n"2024-03-13 08:15","2"\n"2024-03-13 08:30"\n"2024-03-13 08:45","4"\n')
    plan = plan_file(path)
    assert isinstance(plan, Plan)
    batches = list(read_batches(plan, path))
    assert [list(part.values) for batch in batches for part in batch.numbers] == [[2.0, 4.0]]
    assert [bad.row for batch in batches for bad in batch.rejected] == [2, 4]


def test_invalid_timestamp_rejects_only_its_row(saved):
    for times in (("2024-03-13 08:00", "2024-03-13 08:15"), ("1710316800", "1710317700")):
        path = saved(f"time,t\n{times[0]},21.5\nyesterday,2\n{times[1]},21.75\n")
        plan = plan_file(path)
        assert isinstance(plan, Plan)
        (batch,) = read_batches(plan, path)
        assert [list(part.values) for part in batch.numbers] == [[21.5, 21.75]]
        assert [bad.text for bad in batch.rejected] == ["yesterday,2"]


def test_explicit_options_from_a_plan_give_the_same_readings(saved):
    path = saved("Datum;Uhrzeit;Raum;Wärme\n13.03.2024;08:00;Küche;21,5\n13.03.2024;08:15;Bad;22\n", "cp1252")
    plan, rows = read(path, device_column="Raum", timezone="Europe/Berlin", encoding="cp1252")
    words = plan_to_arguments(plan)
    options = {}
    for name, value in zip(words[::2], words[1::2], strict=True):
        field = name[2:].replace("-", "_")
        options[field] = (*options.get(field, ()), value) if field == "time" else value
    assert read(path, **options)[1] == rows


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (b"", "is empty"),
        ("a,b\n1,2\n", "no column holds times"),
        ("time,v\n", "no table of values"),
        (b"%PDF-1.7 ...", "is a PDF"),
        ("<table><tr><th>time</th></tr></table>", "is a web page"),
        ('room,host=a t=21.5,state="too warm" 1710316800000000000\n', "line protocol, not a table"),
        (gzip.compress(PLAIN.encode() * 99, mtime=0)[:60], "is damaged"),
        (
            "date,v\nweek 11 of 2024,1\nweek 12 of 2024,2\n",
            "'week 11 of 2024', which is not a known way to write a time",
        ),
        ("date,23:30,00:00,00:30\n2024-03-13,1,2,3\n2024-03-14,1,2,3\n", "a row for each"),
    ],
)
def test_file_without_a_table_is_rejected_with_the_reason(saved, text, reason):
    with pytest.raises(StopError, match=reason):
        plan_file(saved(text))


def test_compressed_tar_archive_is_not_read_as_a_table(saved):
    path = saved(gzip.compress(b"a.csv".ljust(257, b"\0") + b"ustar" + bytes(250) + PLAIN.encode()))
    with pytest.raises(StopError, match="is a tar archive"):
        plan_file(path)


def test_long_cell_is_processed_in_linear_time(saved):
    """With quadratic time this test would hit its timeout."""
    picture = "iVBORwKGgo" * 6_000
    lines = [f"2024-03-13 08:{minute},caf\u00e9,{picture},{minute}\n" for minute in (10, 20)]
    rows = read(saved("".join(["time,note,picture,v\n", *lines])))[1]
    assert {10.0, 20.0} < {value for *_, value in rows}


def test_line_full_of_quotes_is_rejected_without_backtracking(saved):
    """The line almost matches the pattern for InfluxDB's line protocol."""
    line = "room state=" + ",state=".join(['"warm"'] * 2_000)
    with pytest.raises(StopError, match="no table of values"):
        plan_file(saved(f"{line} soon\n"))


def test_integers_with_gaps_are_not_interval_numbers(saved):
    text = "date,v\n" + "".join(f"2024-03-{13 + at // 24},{at % 24 * 3}\n" for at in range(48))
    assert read(saved(text), accept=("same-time",))[0].time.interval_us == 0


def test_json_list_items_become_numbered_columns(saved):
    lines = [f'{{"time": "2024-03-13T08:{minute}:00Z", "axis": [1.5, {minute}]}}\n' for minute in (10, 25)]
    assert read(saved("".join(lines)))[1] == [
        ("03-13 08:10", "axis.0", 1.5), ("03-13 08:10", "axis.1", 10.0),
        ("03-13 08:25", "axis.0", 1.5), ("03-13 08:25", "axis.1", 25.0),
    ]  # fmt: skip


def test_shapes_beyond_the_limit_are_counted_but_not_stored(monkeypatch):
    monkeypatch.setattr(column_profile, "SHAPES_MAX", 2)
    column = column_profile.ColumnProfile()
    column.add(["1", "a-b"], [1, 2])
    column.add(["x y", "2"], [3, 4])
    assert (len(column.examples), column.other_cells) == (2, 1)


def test_parquet_resumed_at_a_chunk_boundary_yields_no_empty_chunk(tmp_path):
    pa, pq = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    pq.write_table(pa.table({"n": list(range(6))}), tmp_path / "a.parquet")
    chunks = parquet_rows.parquet_chunks(tmp_path / "a.parquet", after_row=4, size=2)
    assert list(chunks) == [(-1, [["n"]]), (4, [["4", "5"]])]
