"""Tests for reading a file as an Arrow table, as `edgewater lake load` does."""

import gzip
from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from edgewater.errors import LimitError, RejectError
from edgewater.file_formats import FileOptions
from lake.file_tables import arrow_table
from lake.file_tables.arrow_table import read_arrow_table
from tests.support.data.workbooks import write_workbook


@pytest.fixture
def read(tmp_path):
    def read(content, **options):
        if content is not None:
            (tmp_path / "file").write_bytes(content.encode() if isinstance(content, str) else content)
        table, notes = read_arrow_table(tmp_path / "file", FileOptions(**options), (), "Europe/Berlin")
        return table.to_pydict(), "\n".join(notes)

    return read


@pytest.mark.parametrize(
    "content",
    [
        "site,limit\nMühle,74.5\n",
        "\ufeffsep=;\r\nsite;limit\r\nMühle;74,5\r\n;\r\n",
        'site, limit,\r"Mühle", "74,5",',
        "Our sites;\n\nsite;limit\nMühle;74,5\n",
        "# by hand\nsite|limit\nMühle|74.5\n",
        gzip.compress("site\tlimit\nMühle\t74,5\n".encode(), mtime=0),
    ],
)
def test_dialects_and_compression_give_the_same_table(read, content):
    assert read(content)[0] == {"site": ["Mühle"], "limit": [74.5]}


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_file_that_is_not_utf_8_needs_its_encoding(read, encoding):
    content = "site;limit\nMühle;74,5\n".encode(encoding)
    with pytest.raises(RejectError, match=f"--encoding {encoding}"):
        read(content)
    assert read(content, encoding=encoding)[0] == {"site": ["Mühle"], "limit": [74.5]}


@pytest.mark.parametrize(
    ("text", "table", "note"),
    [
        ("device,2024,2025\na,1,2\n", {"device": ["a"], "2024": [1], "2025": [2]}, ""),
        ("full name\nAda King\n", {"full name": ["Ada King"]}, ""),
        (",b\n0,x\n", {"column 1": [0], "b": ["x"]}, ""),
        ("a;b, c, d\nx;y\n", {"a": ["x"], "b, c, d": ["y"]}, ""),
        ("device,tags\na,x;1\nb,y;2\n", {"device": ["a", "b"], "tags": ["x;1", "y;2"]}, ""),
        ("tags\nx;1\ny;2\n", {"tags": ["x;1", "y;2"]}, ""),
        ("\nsep=:\na:b\nx:y\n", {"a": ["x"], "b": ["y"]}, ""),
        ('a,b\n"x\ny", \n', {"a": ["x\ny"], "b": [""]}, ""),
        ("Sites\na,b,c\nx,y,z\n", {"a": ["x"], "b": ["y"], "c": ["z"]}, "line 1 is left out as a title: 'Sites'"),
    ],
)
def test_header_is_the_first_line_that_is_not_a_title(read, text, table, note):
    assert read(text) == (table, note)


@pytest.mark.parametrize(
    ("delimiter", "cells", "values", "note"),
    [
        (",", ["01061", "10115"], None, "so that 01061 stays"),
        (",", ["89314404000112345678901", "1"], None, "so that 89314404000112345678901 stays"),
        (",", ["9007199254740993", "1.5"], None, "so that 9007199254740993 stays"),
        (",", ["+4930123456"], None, "so that +4930123456 stays"),
        (",", ["192.168.100.200"], None, "meaning of 192.168.100.200 is not clear"),
        (",", ["12E4", "0x10", "NA"], None, ""),
        (",", ["1", "2", "broken"], None, "because it has 'broken'"),
        (",", ["1,250"], None, "add --decimal"),
        (";", ["1,5", "2.5"], None, "use one decimal separator"),
        (";", ["1,5", "1,234,567"], None, "use one decimal separator"),
        (",", ["2024-02-30"], None, ""),
        (",", ["2024-02-28", "2024-02-30"], None, "because it has '2024-02-30'"),
        (",", ["13.03.2024", "soon"], None, "because it has 'soon'"),
        (",", ["1.2.3", "10.11.12"], None, ""),
        (",", ["13.03.24 08:00:00.1234"], None, ""),
        (",", ["2024.10.12", "2024.1.2"], None, "2024.1.2 may be a version"),
        (",", ["1.2.2024"], None, "1.2.2024 may be a version"),
        (",", ["10.11.4322"], None, "years outside"),
        (",", ["2024-03-13-01"], None, ""),
        (",", ["20240313-0815"], None, ""),
        (",", ["2024-03", "May 2024"], None, ""),
        (",", ["01.01.2024 - 31.12.2024"], None, ""),
        (",", ["13.03.2024 08:00-09:00"], None, ""),
        (",", ["2024-03-13 08:00 - 08:15"], None, ""),
        (",", ["20240313"], [20240313], ""),
        (",", ["01.10.2026", "", "31.12.9999"], [date(2026, 10, 1), None, date(9999, 12, 31)], ""),
        (",", ["03/04/2024", "03/13/2024"], [date(2024, 3, 4), date(2024, 3, 13)], ""),
        (",", ["13 March 2024", "Apr 3, 2024"], [date(2024, 3, 13), date(2024, 4, 3)], ""),
        (",", ["0001-01-01"], [date(1, 1, 1)], ""),
        (",", ["2024-03-13 08:00"], [datetime(2024, 3, 13, 7, tzinfo=UTC)], "taken as Europe/Berlin"),
        (",", ["13.03.2024 - 08.15"], [datetime(2024, 3, 13, 7, 15, tzinfo=UTC)], "taken as Europe/Berlin"),
        (",", ["3/13/2024 8:00 PM EST"], [datetime(2024, 3, 14, 1, tzinfo=UTC)], ""),
        (",", ["2024-03-13 03:00-05:00"], [datetime(2024, 3, 13, 8, tzinfo=UTC)], ""),
        (",", ["2024-03-13 03:00:00.5-05"], [datetime(2024, 3, 13, 8, 0, 0, 500_000, tzinfo=UTC)], ""),
        (
            ",",
            ["9007199254740993", "0", "+5", "", "n/a"],
            [9007199254740993, 0, 5, None, None],
            "n/a is stored as null",
        ),
        (",", ["1.250", "7", "1e5", "-inf"], [1.25, 7.0, 1e5, float("-inf")], ""),
        (";", ["71.5", "Störung, alt"], None, ""),
        (";", ["1.234,5", "1.250"], [1234.5, 1250.0], ""),
        (";", ["1,250"], [1.25], "1,250 is read as 1.250 (--decimal)"),
        (",", ["TRUE", "false", ""], [True, False, None], ""),
        (",", ["2024-03-13"], [date(2024, 3, 13)], ""),
        (",", ["2024-03-13T08:00+01:00"], [datetime(2024, 3, 13, 7, tzinfo=UTC)], ""),
    ],
)
def test_column_gets_a_type_only_if_that_changes_no_cell(read, delimiter, cells, values, note):
    table, notes = read(f"k{delimiter}v\n" + "".join(f'x{delimiter}"{cell}"\n' for cell in cells))
    assert [(type(value), value) for value in table["v"]] == [(type(value), value) for value in values or cells]
    assert note in notes if note else not notes


def test_unclear_order_of_day_and_month_is_asked_about_unless_the_file_or_the_option_gives_it(read):
    with pytest.raises(RejectError, match=r"(?s)column 'a': it has '03/04/2024'.*--date-order dmy.*--date-order mdy"):
        read("a,b\n03/04/2024,x\n05/04/2024,y\n")
    assert read("a,b\n03/04/2024,x\n", date_order="mdy")[0]["a"] == [date(2024, 3, 4)]
    assert read("a,b\n03/04/2024,\n,30/04/2024\n")[0]["a"] == [date(2024, 4, 3), None]
    assert read("a (MM/DD/YYYY),b\n03/04/2024,x\n")[0]["a (MM/DD/YYYY)"] == [date(2024, 3, 4)]


def test_name_of_a_column_tells_versions_and_ids_from_dates(read):
    table, _ = read("firmware,updateId,releaseDate,valid_from\n2024.10.12,13-03-2024,2024.10.12,1.2.2024\n")
    assert [*table.values()] == [["2024.10.12"], ["13-03-2024"], [date(2024, 10, 12)], [date(2024, 2, 1)]]


def test_zone_comes_from_the_option_or_the_name_of_the_column(read):
    assert read("a,b\n2024-03-13 08:00,x\n", timezone="Asia/Tokyo")[0]["a"] == [datetime(2024, 3, 12, 23, tzinfo=UTC)]
    assert read("a (UTC),b\n2024-03-13 08:00,x\n")[0]["a (UTC)"] == [datetime(2024, 3, 13, 8, tzinfo=UTC)]


@pytest.mark.parametrize("order", ["oldest first", "newest first", "by local time"])
@pytest.mark.parametrize("step", [15, 60])
def test_each_device_gets_both_hours_of_autumn(read, order, step):
    times = [datetime(2025, 10, 25, 22, tzinfo=UTC) + timedelta(minutes=minute) for minute in range(0, 360, step)]
    rows = [(f"{at.astimezone(ZoneInfo('Europe/Berlin')):%F %R}", at, device) for at in times for device in "ab"]
    rows = {"oldest first": rows, "newest first": rows[::-1], "by local time": sorted(rows)}[order]
    table, _ = read("at,device\n" + "".join(f"{clock},{device}\n" for clock, _, device in rows))
    assert table["at"] == [at for _, at, _ in rows]


def test_other_columns_or_the_option_decide_an_unclear_separator(read):
    assert read("a;b\n1.250;7,5\n") == ({"a": [1250], "b": [7.5]}, "column 'a': 1.250 is read as 1250 (--decimal)")
    assert read("kw;version\n1,250;1.10\n")[0]["kw"] == [1.25]
    assert read("kw\tversion\n1,250\t1.10\n")[0]["kw"] == ["1,250"]
    assert read('a,b\n"1,250",1.10\n')[0]["a"] == [1250]
    assert read('a,b\n"1,250",x\n', decimal=".") == ({"a": [1250], "b": ["x"]}, "")
    assert read("a;b;c\n71.5;x, y;2,5\n")[0] == {"a": [71.5], "b": ["x, y"], "c": [2.5]}


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("a,b\nx,1,5\ny,2,5\n", "line 2 has 3 cells, and the header has 2"),
        ("limit\n1,5\n2,5\n", "line 2 has 2 cells"),
        ("name\nKing, Ada\n", "line 2 has 2 cells"),
        ("a,b\nx,1\ny\n", "line 3 has 1 cell"),
        ('a,b\nx,"1\ny,2\n', ":2: not CSV"),
        ("a,b\n2025-03-30 02:30,x\n", "does not exist in Europe/Berlin"),
        ("a,b\n2025-03-13 08:00 CST,x\n", "--timezone America/Chicago"),
        ("a,a\n1,2\n", "'a' is there twice"),
        ('{"a": 1, "b": 2}\n', "is JSON"),
        ("\n\n", "no column has a name"),
        (b"\xef\xbb\xbfa,b\nx,\xff\n", "line 2 is not valid utf-8"),
    ],
)
def test_file_that_would_be_misread_is_refused_with_the_cause(read, content, reason):
    with pytest.raises(RejectError, match=reason):
        read(content)


def test_size_limit_applies_after_decompression(read, monkeypatch):
    monkeypatch.setattr(arrow_table, "FILE_BYTES_MAX", 1000)
    with pytest.raises(LimitError):
        read(gzip.compress(b"a,b\n" * 1000))


def test_workbook_with_several_tables_needs_a_sheet(read, tmp_path):
    pytest.importorskip("python_calamine")
    write_workbook(tmp_path / "file", sites=[["zip", "limit", "n"], ["01061", 1.125, "2,5"]], other=[["a"]], empty=[])
    with pytest.raises(RejectError, match="2 sheets with a table: sites, other; choose one with --sheet"):
        read(None)
    for decimal in ("", ","):
        assert read(None, sheet="sites", decimal=decimal)[0] == {"zip": ["01061"], "limit": [1.125], "n": [2.5]}
