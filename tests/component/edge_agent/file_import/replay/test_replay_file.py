"""Test how a replay reads rows and positions from a file, and how it reports invalid rows and files."""

import hashlib
import os
from pathlib import Path

import pytest

from edge_agent.file_import.replay.replay_file import ReplayFile
from edgewater.errors import EdgewaterError, StopError
from edgewater.file_formats import FileOptions
from edgewater.file_formats.reading import csv_rows
from tests.support.data.replay_files import open_replay_file, reasons, values, write_input_file


def test_csv_with_bom_crlf_blank_lines_and_no_final_newline_is_read(tmp_path: Path) -> None:
    file, plan = open_replay_file(tmp_path, b"\xef\xbb\xbft, a,b\r\n1,2,3\r\n\r\n4,,6")
    assert [column.name for column in plan.columns] == ["a", "b"]
    assert values(file) == [(2, 1, [2, 3]), (4, 4, [None, 6])]
    file, _ = open_replay_file(tmp_path, b"\xef\xbb\xbft, a,b\r\n1,2,3\r\n\r\n4,,6", columns=("b",))
    assert values(file) == [(2, 1, [3]), (4, 4, [6])]


def test_numbers_of_a_requested_column_are_read_although_most_of_its_cells_are_words(tmp_path: Path) -> None:
    file, _ = open_replay_file(tmp_path, "t,a\n0,1.5\n1,x\n2,x\n", columns=("a",))
    assert values(file) == [(2, 0, [1.5])]
    assert [*reasons(file).values()] == ["a: 'x' is not a number"] * 2


def test_quoted_cell_may_contain_delimiters_quotes_and_newlines(tmp_path: Path) -> None:
    file, _ = open_replay_file(
        tmp_path, 't,n,a\n1,"x, ""y""",5\n2,"two\nlines",6\n3,5" pipe,7\n4,"z",8\n', columns=("a",)
    )
    assert values(file) == [(2, 1, [5]), (3, 2, [6]), (5, 3, [7]), (6, 4, [8])]


def test_unicode_line_separators_do_not_end_a_row(tmp_path: Path) -> None:
    file, _ = open_replay_file(tmp_path, 't,n,a\n1,"x\u2028y",5\n2,x\u2028\x0by,6\n"3",\x1cz,7\n', columns=("a",))
    assert values(file) == [(2, 1, [5]), (3, 2, [6]), (4, 3, [7])]


def test_unclosed_quote_rejects_only_its_own_line(tmp_path: Path) -> None:
    body = "".join(f"{number},{number}\n" for number in range(200))
    for broken in (f't,a\n0,0\n1,"oops\n{body}', f't,a\n0,0\n1,"oops\n{body}7,"8"\n'):
        file, _ = open_replay_file(tmp_path, broken)
        assert list(reasons(file)) == [3]
        assert len(values(file)) >= 200


def test_each_kind_of_malformed_row_is_rejected_with_its_own_reason(tmp_path: Path) -> None:
    body = b"1,2\n" * 20
    file, _ = open_replay_file(tmp_path, b"t,a\n" + body + b'1\n1,2,3\n1,\x002\n1,?!\n1,"a"b\n"1,2\n3,4\n')
    assert [row for row in values(file) if row[0] > 21] == [(28, 3, [4])]
    for line, part in {22: "1 cell;", 23: "3 cells; the header has 2", 24: "a: ", 25: "a: ", 26: "a: "}.items():
        assert part in reasons(file)[line]
    assert "not CSV" in reasons(file)[27]
    assert set(reasons(file)) == set(range(22, 28))


def test_oversized_line_is_rejected_and_later_positions_stay_correct(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(csv_rows, "LINE_CHARACTERS_MAX", 100)
    monkeypatch.setattr("edgewater.limits.MIB", 64)
    content = b"t,a\n0,1\n1," + b"9" * 1000 + b"\n2,3\n"
    file, _ = open_replay_file(tmp_path, content)
    assert 3 in reasons(file)
    assert values(file) == [(2, 0, [1]), (4, 2, [3])]
    assert file.position_after(4) == (len(content), hashlib.sha256(content).hexdigest())


@pytest.mark.parametrize(
    ("name", "end"),
    [("data.csv", "\n"), ("data.csv", "\r\n"), ("data.csv", "\r"), ("data.jsonl", "\n"), ("data.jsonl", "\r\n")],
)
def test_positions_are_line_ends_with_the_digest_of_the_preceding_bytes(tmp_path: Path, name: str, end: str) -> None:
    if name.endswith("csv"):
        content = 't,a,n\n1,2,\n\n3,4,"four\nfive"\nbad\n6,7,\n'
    else:
        content = '{"t":1,"a":2}\n\n{"t":3,"a":4}\nbad\n{"t":6,"a":7}\n'
    data = content.replace("\n", end).encode()
    file, _ = open_replay_file(tmp_path, data, name, columns=("a",))
    parts = list(file.read_blocks(1))
    assert sum(len(part.rows) for part in parts) == 3
    ends = [file.position_after(part.line) for part in parts]
    assert ends[-1] == (len(data), hashlib.sha256(data).hexdigest())
    expected = {offset: hashlib.sha256(data[:offset]).hexdigest() for offset, _ in ends}
    assert dict(ends) == expected
    again = ReplayFile(str(tmp_path / name))
    assert again.digests([*expected, 10_000]) == expected
    for part, (offset, _) in zip(parts, ends, strict=True):
        assert again.line_at(offset) == part.line
        assert not again.has_line_grown(offset)
        assert all(row.line <= part.line for row in part.rows)


def test_extended_last_line_is_detected_but_an_added_newline_is_not(tmp_path: Path) -> None:
    file = ReplayFile(str(write_input_file(tmp_path, "t,a\n1,2\n3,45\n6,7\n")))
    inside, whole = len("t,a\n1,2\n3,4"), len("t,a\n1,2")
    file.digests([inside, whole])
    assert (file.line_at(inside), file.has_line_grown(inside)) == (3, True)
    assert (file.line_at(whole), file.has_line_grown(whole)) == (2, False)


def test_data_appended_during_a_replay_is_left_for_the_next_run(tmp_path: Path) -> None:
    file, _ = open_replay_file(tmp_path, "t,a\n1,2\n3,4\n")
    with (tmp_path / "data.csv").open("a") as more:
        more.write("5,6\n")
    assert values(file) == [(2, 1, [2]), (3, 3, [4])]
    assert file.position_after(9)[0] == len("t,a\n1,2\n3,4\n")


def test_json_lines_treat_missing_keys_as_empty_and_true_as_one(tmp_path: Path) -> None:
    text = '{"t": 1, "a": 2.5}\n' * 300 + '{"t": 2, "b": true}\n"x"\n{"t": 3\n{"t": 4, "a": "2"}\n'
    file, plan = open_replay_file(tmp_path, text, "data.ndjson")
    assert [column.name for column in plan.columns] == ["a", "b"]
    assert values(file)[-2:] == [(301, 2, [None, 1]), (304, 4, [2, None])]
    assert set(reasons(file)) == {302, 303}


def test_parquet_positions_are_row_counts(tmp_path: Path) -> None:
    pa = pytest.importorskip("pyarrow")
    pq = pytest.importorskip("pyarrow.parquet")
    table = pa.table(
        {
            "t": pa.array([1_706_702_400_000_000_000 + number for number in range(1000)], pa.timestamp("ns")),
            "device": pa.array(["a", "b"] * 500).dictionary_encode(),
            "level": pa.array([None, *range(1, 1000)], pa.int64()),
            "price": pa.array(["1.50"] * 1000).cast(pa.decimal128(5, 2)),
        }
    )
    pq.write_table(table, tmp_path / "data.parquet", row_group_size=300)
    file = ReplayFile(str(tmp_path / "data.parquet"))
    file.plan(FileOptions(time=("t",)))
    assert [line for line, _, _ in values(file)] == list(range(1, 1001))
    assert values(file)[1] == (2, 1_706_702_400, [1, 1.5])
    digest = hashlib.sha256((tmp_path / "data.parquet").read_bytes()).hexdigest()
    assert file.digests([0, 1000]) == {0: digest, 1000: digest}
    assert file.position_after(1000) == (1000, digest)
    assert file.line_at(450) == 450


def test_utf_16_is_refused_under_each_of_its_names(tmp_path: Path) -> None:
    with pytest.raises(StopError, match="iconv -f UTF-16 "):
        open_replay_file(tmp_path, "t,a\n1,2\n".encode("utf-16"), encoding="UTF16")


@pytest.mark.parametrize(
    ("name", "content", "part"),
    [
        ("empty.csv", b"", "is empty"),
        ("blank.csv", b"\n \n\n", "no table"),
        ("utf16.csv", "t,a\n1,2\n".encode("utf-16"), "--encoding utf-16"),
        ("packed.csv", b"\x1f\x8b\x08\0", "is damaged"),
        ("broken.parquet", b"PAR1....PAR1", "is damaged"),
        ("array.jsonl", b'[{"t": 1, "a": 2}]\n', "jq -c"),
        ("none.jsonl", b"hello\nworld\n", "no table"),
        ("header.csv", b"t,a\n", "no table"),
    ],
)
def test_unsupported_file_is_an_error_that_names_the_file_and_the_fix(
    tmp_path: Path, name: str, content: bytes, part: str
) -> None:
    with pytest.raises(StopError) as caught:
        open_replay_file(tmp_path, content, name)
    assert part in str(caught.value)
    assert name in str(caught.value)


def test_stdin_folder_pipe_and_missing_file_are_rejected(tmp_path: Path) -> None:
    (tmp_path / "data.csv").write_text("t,a\n1,2\n")
    os.mkfifo(tmp_path / "pipe.csv")
    cases = {
        "-": "standard input",
        ".": "directory",
        "pipe.csv": "not a regular file",
        "dta.csv": "data.csv",
        "a\0b": "read",
    }
    for name, part in cases.items():
        with pytest.raises(EdgewaterError, match=part):
            ReplayFile(name if name == "-" else str(tmp_path / name))


def test_lookahead_after_an_unclosed_quote_is_bounded(tmp_path: Path) -> None:
    file, _ = open_replay_file(tmp_path, "t,a\n0,1\n" + '1,"\n' + "2,3\n" * 200 + '4,"\n')
    assert len(values(file)) == 201
    assert sorted(reasons(file)) == [3, 204]
