"""Tests for `edgewater dead-letters list` and `show`."""

import argparse
import base64
import json
import struct
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import lake
from edgewater.errors import RejectError, StopError
from edgewater.protocol.columns import Column
from edgewater.protocol.wire import encode_batch, encode_close, encode_columns
from lake.cli.dead_letters import add_dead_letter_commands
from lake.dead_letters.payload_preview import format_message_preview
from lake.dead_letters.search import format_payload, summarize_reason
from lake.query.timestamps import parse_time_option
from tests.support.data.landed_lake import EPOCHS, TRACEBACK, landed_lake

_RAW = "--raw into a file or a pipe gives all"


def _run(*arguments: str) -> int:
    parser = argparse.ArgumentParser()
    add_dead_letter_commands(parser)
    parsed = parser.parse_args(arguments)
    return int(parsed.run(parsed))


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Create a data directory whose lake has four dead letters."""
    folder = tmp_path_factory.mktemp("up")
    landed_lake(folder / "lake")
    return str(folder)


def _ids(directory: str, capsys: pytest.CaptureFixture[str], *options: str) -> list[str]:
    assert _run("list", "--dir", directory, "--json", *options) == 0
    return [json.loads(line)["id"] for line in capsys.readouterr().out.splitlines()]


def test_list_is_newest_first_with_unique_ids(directory: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert _ids(directory, capsys) == [
        "pi6/3/1", "zigbee2mqtt/x/0/9", "edgewater.batches/0/7#2", "edgewater.batches/0/7",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("options", "count"),
    [
        (["--device", "pi4"], 2),
        (["--device", "nobody"], 0),
        (["--job", "alerts"], 1),
        (["--since", "2026-09-21T14:13:21.5Z"], 2),
        (["--since", "2026-09-21T16:13:21.5+02:00"], 2),
        (["--limit", "1"], 1),
    ],
)
def test_list_filters_by_device_job_time_and_limit(
    directory: str, capsys: pytest.CaptureFixture[str], options: list[str], count: int
) -> None:
    assert len(_ids(directory, capsys, *options)) == count


@pytest.mark.parametrize("limit", ["0", "-1", "x", "9" * 30])
def test_list_rejects_a_limit_of_0(directory: str, capsys: pytest.CaptureFixture[str], limit: str) -> None:
    """An empty list would suggest that there are no dead letters."""
    with pytest.raises(SystemExit):
        _run("list", "--dir", directory, "--limit", limit)
    assert "give 1 or more" in capsys.readouterr().err


def test_list_table_shows_first_lines_of_reasons_and_omits_empty_columns(
    directory: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _run("list", "--dir", directory, "--limit", "3") == 0
    out = capsys.readouterr().out
    assert out.splitlines()[0].split() == ["id", "time", "reason", "device", "job", "place"]
    assert "file.csv:17" in out
    assert "Traceback" not in out
    assert "\x1b" not in out
    assert "(3 of 4; --limit, --since, --device, --job and --mapping select others)" in out
    _run("list", "--dir", directory, "--device", "pi6")
    assert capsys.readouterr().out.splitlines()[0].split() == ["id", "time", "reason", "device", "place"]
    _run("list", "--dir", directory, "--device", "nobody")
    assert capsys.readouterr().out == "no dead letters match\n"


def test_list_of_an_empty_lake_exits_0(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lake.open(tmp_path, create=True)
    assert _run("list", "--dir", str(tmp_path)) == 0
    assert capsys.readouterr().out == "no dead letters\n"


def test_show_prints_the_full_reason_and_a_hex_dump_of_a_binary_payload(
    directory: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _run("show", "--dir", directory, "edgewater.batches/0/7#2") == 0
    out = capsys.readouterr().out
    assert "job       alerts" in out
    assert f"epoch     {EPOCHS['pi4']}" in out
    assert '  File "job.py", line 3' in out
    assert "00000000  ed 47 00 1b 5b 32 4a" in out
    assert ".G..[2J" in out
    assert "(4,096 of 7,000 bytes; --raw into a file or a pipe gives all)" in out
    assert "\x1b" not in out


def test_show_prints_a_text_payload_as_text(directory: str, capsys: pytest.CaptureFixture[str]) -> None:
    _run("show", "--dir", directory, "pi6/3/1")
    out = capsys.readouterr().out
    assert "  Zeile 17;grün\n" in out
    assert "topic     file.csv:17" in out
    _run("show", "--dir", directory, "edgewater.batches/0/7")
    assert '  {"a": 1}\n' in capsys.readouterr().out
    _run("show", "--dir", directory, "zigbee2mqtt/x/0/9")
    assert "payload, 0 bytes\n  (empty)\n" in capsys.readouterr().out


def test_show_json_has_the_payload_in_base64(directory: str, capsys: pytest.CaptureFixture[str]) -> None:
    _run("show", "--dir", directory, "--json", "edgewater.batches/0/7#2")
    letter = json.loads(capsys.readouterr().out)
    assert base64.b64decode(letter["payload"]) == b"\xed\x47\x00\x1b[2J" * 1000
    assert letter["reason"] == TRACEBACK
    assert letter["partition"] == 0


@pytest.mark.parametrize("wrong", ["nothing", "edgewater.batches/0/7#3", "edgewater.batches/0/7#x", "' OR 1=1 --", ""])
def test_show_of_an_unknown_id_says_how_to_list_ids(directory: str, wrong: str) -> None:
    with pytest.raises(RejectError, match=r"there is no dead letter .*`edgewater dead-letters list` shows their ids"):
        _run("show", "--dir", directory, wrong)


def test_directory_without_a_lake_is_an_error_with_advice(tmp_path: Path) -> None:
    with pytest.raises(StopError, match=r"there is no lake in .*`edgewater up --dir"):
        _run("list", "--dir", str(tmp_path))


@pytest.mark.parametrize(
    ("reason", "summary"),
    [
        ('step a raised\nTraceback:\n  File "a.py", line 3\n    f()\nValueError: x\nmore\n', "step a: ValueError: x"),
        ("step a raised\nTypeError: no frames\n", "step a: TypeError: no frames"),
        ('step a: KeyError: 1 (a.py:3)\nTraceback:\n  File "a.py", line 3\n', "step a: KeyError: 1 (a.py:3)"),
        (None, ""),
    ],
)
def test_summary_of_a_reason_names_the_exception(reason: str | None, summary: str) -> None:
    assert summarize_reason(reason) == summary


@pytest.mark.parametrize(
    ("selection", "left"), [(["--device", "pi4"], 2), (["edgewater.batches/0/7#2"], 3), (["--all"], 0)]
)
def test_discard_deletes_the_selection_only_after_a_confirmation(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], selection: list[str], left: int
) -> None:
    landed_lake(tmp_path / "lake")
    command = ["discard", "--dir", str(tmp_path), *selection]
    with pytest.raises(StopError, match="add --yes"):
        _run(*command)
    assert f"This deletes {4 - left} dead letter" in capsys.readouterr().out
    assert len(_ids(str(tmp_path), capsys)) == 4
    assert _run(*command, "--yes") == 0
    capsys.readouterr()
    assert len(_ids(str(tmp_path), capsys)) == left
    assert _ids(str(tmp_path), capsys, "--job", "alerts") == []


def test_since_accepts_a_time_or_an_age() -> None:
    now = datetime(2026, 1, 2, tzinfo=UTC)
    assert parse_time_option("2h", now, "UTC") == now - timedelta(hours=2)
    assert (
        parse_time_option("30min", now, "UTC")
        == parse_time_option("30 min ago", now, "UTC")
        == now - timedelta(minutes=30)
    )
    assert parse_time_option("1.5d", now, "UTC") == now - timedelta(days=1.5)
    assert parse_time_option("2026-01-01T00:00Z", now, "UTC") == datetime(2026, 1, 1, tzinfo=UTC)
    assert now - timedelta(days=2) < parse_time_option("yesterday", now, "UTC") <= now - timedelta(days=1)
    for wrong in ("once", "2026-13-01", "", "5 months"):
        with pytest.raises(RejectError, match=r"--since .*; or how long ago, as 30min, 2h or 7d"):
            parse_time_option(wrong, now, "UTC")
    with pytest.raises(RejectError, match="outside the calendar"):
        parse_time_option("99999999999d", now, "UTC")


@pytest.mark.parametrize(
    ("payload", "lines"),
    [
        (None, ["(empty)"]),
        (b"", ["(empty)"]),
        (b"a\tb\r\nc", ["a       b", "c"]),
        ("ü".encode() * 3000, ["ü" * 2048, f"(4,096 of 6,000 bytes; {_RAW})"]),
        (f"x{'ü' * 3000}".encode(), [f"x{'ü' * 2047}", f"(4,096 of 6,001 bytes; {_RAW})"]),
        ("a\u202eb".encode(), ["00000000  61 e2 80 ae 62                                   a...b"]),
        (b"\x1b[2J", ["00000000  1b 5b 32 4a                                      .[2J"]),
        (b"\xff" * 17, [f"00000000  {'ff ' * 15}ff  {'.' * 16}", f"00000010  ff{' ' * 47}."]),
    ],
)  # fmt: skip
def test_payload_is_text_only_if_every_character_is_printable(payload: bytes | None, lines: list[str]) -> None:
    assert format_payload(payload) == lines


def _message(damage: int = 0) -> bytes:
    columns = [
        Column("ts", "timestamp", 12, None, (struct.pack("<12q", *range(0, 12_000_000, 1_000_000)),)),
        Column("kind", "string", 12, None, (struct.pack("<13i", *range(13)), b"\x1b" + b"x" * 11)),
        Column("open", "bool", 12, b"\xff\x07", (b"\x01\x00",)),
    ]
    content = encode_batch(encode_columns(columns), device="pi4", epoch=1, seq=1, rows=12, stream="doors", function="d")
    return content[:-damage] if damage else content


def test_batch_payload_is_previewed_as_header_and_rows() -> None:
    lines = format_message_preview(_message())
    assert lines is not None
    assert lines[:5] == ["message   batch", "device    pi4", "stream    doors", "function  d", "rows      12"]
    assert lines[6].split() == ["ts", "kind", "open"]
    assert lines[8].split() == ["1970-01-01", "00:00:00.000Z", r"\x1b", "true"]
    assert lines[-1] == "(the first 10 of 12 rows)"


def test_preview_of_a_damaged_or_rowless_message_shows_its_header() -> None:
    damaged = format_message_preview(_message(damage=1))
    assert damaged is not None
    assert damaged[2] == "stream    doors"
    assert damaged[-1].startswith("its rows cannot be read: body of ")
    assert format_message_preview(encode_close(device="pi4", epoch=1, seq_last=1)) == [
        "message   close",
        "device    pi4",
    ]
    assert format_message_preview(b"\xed\x47what") is None
    assert format_message_preview(None) is None
