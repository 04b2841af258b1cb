"""Test imports through a mapping, and of line protocol without one."""

import gzip
import json
import random
from collections import Counter
from pathlib import Path

import pytest

from edgewater.errors import SettingsError, StopError
from edgewater.file_formats import Question
from edgewater.file_formats.reading import row_source
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import load_mappings
from stream_jobs.ingest.mappings.history import messages
from stream_jobs.ingest.mappings.history.mapped_file import open_line_protocol, open_mapped_file
from tests.support.cases import as_extended
from tests.support.data.decoders import FORMAT, write_decoder
from tests.support.fakes.import_harness import MemoryImportHarness

AT_S = 1_767_225_600
AT_US = AT_S * 10**6
INFLUX = 'topic = "t/#"\nformat = "influx"\ndevice = "{field:tags.host}"\n'
JSON = 'topic = "r/+"\ndevice = "{1}"\ntime = "at"\n'


@pytest.fixture
def harness(tmp_path: Path) -> MemoryImportHarness:
    return MemoryImportHarness(tmp_path)


def run(harness, content, mapping=INFLUX, overlap="", name="m", topic="", **options):
    path = harness.directory / "history"
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    config = harness.directory / "edgewater.toml"
    config.write_text(f'[[mappings]]\nname = "{name}"\n{mapping}')
    return harness.run_import(path, overlap, "", open_mapped_file(path, config, name, topic), **options)


def list_rows(harness):
    """Return the sorted device, name, seconds after AT_S and value of each row."""
    rows = [(device, name, (us - AT_US) // 10**6, value) for device, name, us, value in harness.rows().elements()]
    return sorted(rows, key=lambda row: (*row[:3], str(row[3])))


FIELDS = [
    ("21.5", "double", "21.5"),
    ("1e-07", "double", "0.0000001"),
    ("9007199254740993i", "long", "9007199254740993"),
    ("3u", "unsignedLong", "3"),
    ("true", "boolean", "true"),
    ('"007"', "string", "007"),
    ('"a, \\"b\\"\n# c\nd e=1 2"', "string", '"a, ""b""\r\n# c\r\nd e=1 2"'),
]
"""Values as line protocol has them, with their type and cell in annotated CSV."""


@pytest.mark.parametrize("mapping", [INFLUX, 'format = "influx"\npreset = "telegraf"\n'])
@pytest.mark.parametrize("kind", ["lines", "csv", "pivot", *as_extended("gzip", "utf-16")])
def test_export_gives_the_rows_of_the_live_messages(harness, kind, mapping, seed, monkeypatch):
    monkeypatch.setattr(messages, "WINDOW_BYTES", 120)
    generator = random.Random(seed)
    lines = []
    tables = []
    for second in range(40):
        text, datatype, cell = generator.choice(FIELDS)
        host = generator.choice(["nas", "pi 4"])
        escaped_host = host.replace(" ", "\\ ")
        lines.append(f"disk,path=/a\\ b,host={escaped_host},fs=ext4 free={text} {AT_S + second}000000000")
        field_header, field_cell = ("", "") if kind == "pivot" else (",_field", ",free")
        tables.append(
            "#group,false,false,false,false,true,true,true,true,true\r\n"
            f"#datatype,string,long,dateTime:RFC3339,{datatype},string,string,string,string,string\r\n"
            "#default,_result,,,,,,ext4,,\r\n"
            f",result,table,_time,{'free' if kind == 'pivot' else '_value'},_measurement,path,fs,host{field_header}\r\n"
            f",,{second},2026-01-01T00:00:{second:02}Z,{cell},disk,/a b,,{host}{field_cell}\r\n\r\n"
        )
    export = "# DDL\nCREATE DATABASE home WITH NAME autogen\n# DML\n" + "\n".join(lines)
    contents = {"lines": export, "gzip": gzip.compress(export.encode()), "utf-16": export.encode("utf-16")}
    counts = run(harness, contents.get(kind, "".join(tables)), mapping, encoding="utf-16" if kind == "utf-16" else "")

    (live,) = load_mappings(harness.directory / "edgewater.toml")
    items = MessageDecoder(live, 65_536).decode(live.topic.replace("#", "x"), "\n".join(lines).encode(), 0)
    assert harness.rows() == Counter(
        (item.device, name, item.time_us, value)
        for item in items
        for name, value in (*item.readings.items(), *item.texts.items())
    )
    assert (counts.rows, counts.rejected, counts.devices) == (40, 0, {"nas", "pi-4"})


def test_string_with_line_breaks_stays_whole_at_any_border_of_the_windows(monkeypatch):
    lines = ["m f=1 1\n", 'm s="a\n', "b\n", 'c" 2\n'] * 10
    for size in range(14, 60):
        monkeypatch.setattr(messages, "WINDOW_BYTES", size)
        read = [(message.line % 4, message.payload) for message in messages.read_line_protocol(lines)]
        assert read == [(1, b"m f=1 1"), (2, b'm s="a\nb\nc" 2')] * 10


def test_bad_and_untimed_lines_become_dead_letters_and_old_times_stay(harness):
    bad = ["m,host=a f=1", 'm,host=a s="open 1', "m f=1 5"]
    counts = run(harness, "\n".join(["# INFLUXDB EXPORT: all", *bad, "m,host=a f=2 0", "m,host=a f=3 -1000000000"]))
    assert harness.rows() == Counter([("a", "m.f", 0, 2), ("a", "m.f", -(10**6), 3)])
    assert (counts.rejected, harness.dead_letters()) == (3, Counter(bad))
    harness.undo(1)
    assert not harness.rows() + harness.dead_letters()


def test_timestamps_of_different_sizes_are_a_question(harness):
    content = f"m,host=a f=1 {AT_S}000000000\nm,host=a f=2 86400000000000\n"
    assert "line 2 has 86400000000000" in run(harness, content).subject
    run(harness, content, time_unit="ns")
    assert sorted(us for _, _, us, _ in harness.rows()) == [86_400 * 10**6, AT_US]


def test_grown_file_adds_its_new_rows_and_replaces_a_half_written_line(harness, monkeypatch):
    monkeypatch.setattr(row_source, "_BATCH_BYTES", 50)
    content = "".join(f"m,host=a f={second} {AT_S + second}\n" for second in range(10))
    run(harness, content[:-15])
    assert harness.dead_letters().total() == 1
    assert run(harness, content).readings == 1
    assert run(harness, content).readings == 0
    assert list_rows(harness) == [("a", "m.f", second, second) for second in range(10)]
    assert (len(harness.list_imports()), harness.dead_letters().total()) == (1, 0)


def test_edited_mapping_asks_and_replaces_the_earlier_import_but_no_live_row(harness):
    content = f"m,host=a f=1 {AT_S}\nm,host=a f=2 {AT_S + 1}\n"
    harness.send_live(("a", "m.f", AT_US, 1.0))
    assert run(harness, content).live.skipped == 1
    renaming = INFLUX + 'names = { "m.f" = "flow" }\n'
    assert "imported before with other options" in run(harness, content, renaming).subject
    run(harness, content, renaming, "replace")
    assert list_rows(harness) == [("a", "flow", 0, 1), ("a", "flow", 1, 2), ("a", "m.f", 0, 1)]


def test_device_is_the_live_one_even_if_a_table_has_taken_its_name(harness):
    table = harness.directory / "table.csv"
    table.write_text("time,unit,level\n2026-01-01 00:00,pi 4,1\n2026-01-01 00:01,pi 4,2\n")
    harness.run_import(table, device="", device_column="unit")
    assert run(harness, f"m,host=pi-4 f=1 {AT_S}\n").devices == {"pi-4"}


def test_recording_is_read_by_each_mapping_and_never_gets_the_time_of_receipt(harness):
    untimed = ['r/a {"t": 9}', 'r/a [{"n": "t", "v": 9, "t": -5}]', "{broken"]
    timed = [
        json.dumps({"topic": "r/b", "payload": {"at": "1999-12-31T00:00:00Z", "t": 2}}),
        f'r/a {{\n  "at": {AT_S},\n  "t": 1\n}}',
        f's/c {{"at": {AT_S}, "t": 3}}',
    ]
    content = "\n".join([*untimed, *timed])
    run(harness, content, JSON)
    assert harness.dead_letters() == Counter(untimed)
    assert not isinstance(run(harness, content, JSON.replace("r/", "s/"), name="other"), Question)
    assert list_rows(harness) == [("a", "t", 0, 1), ("b", "t", 946_598_400 - AT_S, 2), ("c", "t", 0, 3)]


def test_recorded_local_times_keep_their_order_in_the_repeated_hour(harness):
    clocks = ["01:50", "02:10", "02:50", "02:10", "02:50", "03:10"]
    content = "".join(f'r/a {{"at": "2025-10-26 {clock}", "t": {index}}}\n' for index, clock in enumerate(clocks))
    run(harness, content, JSON + 'timezone = "Europe/Berlin"\n')
    rows = list_rows(harness)
    assert [((second - rows[0][2]) // 60, value) for _, _, second, value in rows] == [
        *zip((0, 20, 60, 80, 120, 140), range(6), strict=True)
    ]


def test_recordings_of_line_protocol_and_binary_payloads_keep_their_topics(harness):
    by_topic = 'topic = "t/+"\ndevice = "{1}"\n'
    run(harness, f"t/a m f=1 {AT_S}\nm f=2 {AT_S + 1}\nt/b m f=3 {AT_S}\n", by_topic + 'format = "influx"\n')
    run(harness, f"t/c 82a26174ce{AT_S:08x}a16604\n", by_topic + 'format = "msgpack"\ntime = "at"\n')
    run(harness, f"m f=5 {AT_S}\n", by_topic + 'format = "influx"\n', topic="t/d")
    assert [(device, value) for device, _, _, value in list_rows(harness)] == [*zip("aabcd", range(1, 6), strict=True)]


@pytest.mark.parametrize(("tag", "row"), [("", ("pump", "air.lab.temp")), ("room", ("lab", "air.temp"))])
def test_line_protocol_without_a_mapping_has_the_other_tags_in_its_names(harness, tag, row):
    path = harness.directory / "dump.lp"
    path.write_text(f"air,room=lab temp=20.5 {AT_S}\n")
    harness.run_import(path, source=open_line_protocol(path, tag), device_column=tag)
    assert list_rows(harness) == [(*row, 0, 20.5)]


HEADER = ",result,table,_time,_value,_field,_measurement,host\n"
ROW = ",,0,2026-01-01T00:00:00Z,1,f,m,a\n"


@pytest.mark.parametrize(
    ("content", "mapping", "reason"),
    [
        ("m,host=a f=1\n", INFLUX, "line 1: it has no time"),
        ('r/a {"t": 1}\n', JSON, "never uses the time of receipt"),
        ("m f=1 1767225600\n", JSON, 'needs a mapping with format = "influx"'),
        ("m f=1 1767225600\n", 'topic = "t/+"\nformat = "influx"\ndevice = "{1}"\n', "--topic"),
        ('r/a {"at": 5}\n', JSON + 'stream = "events"\ncolumns = { at = "int64" }\n', "only readings"),
        (HEADER + ROW + "\n,error,reference\n,out of memory,\n", INFLUX, "incomplete.*out of memory"),
        (HEADER.replace("_field", "x") + ROW, INFLUX, "lacks _field"),
        (HEADER + ROW + ',,0,"open\n', INFLUX, "line 3 is not valid CSV"),
    ],
)
def test_refused_file_writes_nothing(harness, content, mapping, reason):
    with pytest.raises(StopError, match=reason):
        run(harness, content, mapping)
    assert not harness.list_imports()
    assert not harness.rows() + harness.dead_letters()


def test_file_that_is_not_utf_8_gets_the_question_before_any_row(harness):
    recording = f'r/a {{"at":{AT_S},"v":1}}\nr/a {{"at":{AT_S + 1},"Tür":2}}\n'.encode("cp1252")
    assert "line 2 is not valid utf-8" in run(harness, recording, JSON).subject
    assert not harness.rows() + harness.dead_letters()

    run(harness, recording, JSON, encoding="cp1252")
    assert {name for _, name, _, _ in harness.rows()} == {"v", "Tür"}


def test_recording_is_read_by_every_filter_of_a_list(harness):
    recording = "".join(f'{topic} {{"at":{AT_S},"v":1}}\n' for topic in ("r/a", "s/b", "t/c"))
    run(harness, recording, JSON.replace('"r/+"', '["r/+", "s/+"]'))
    assert list_rows(harness) == [("a", "v", 0, 1), ("b", "v", 0, 1)]


def test_points_need_a_topic_only_if_their_names_depend_on_which_filter_of_a_list_applies(harness):
    point = f"cpu,host=pi idle=1 {AT_S}000000000\n"
    mapping = INFLUX.replace('"t/#"', '["t/a", "t/b"]')
    with pytest.raises(SettingsError, match="takes names from the topic"):
        run(harness, point, mapping.replace("{field:tags.host}", "{1}"))

    assert run(harness, point, mapping).devices == {"pi"}


@pytest.mark.parametrize(
    ("preset", "topic", "key"), [("tasmota", "tele/plug/SENSOR", "Time"), ("rtl_433", "rtl_433/pi/events", "time")]
)
def test_recording_keeps_the_bare_times_that_a_live_preset_replaces(harness, preset, topic, key):
    recording = f'{topic} {{"{key}": "2026-01-01T00:00:07", "model": "plug", "power": 3}}\n'
    run(harness, recording, f'preset = "{preset}"\n[project]\ntimezone = "America/Chicago"\n')
    assert ("plug", "power", 7, 3) in list_rows(harness)


def test_recording_is_read_with_the_decoder_whose_edit_is_another_mapping(harness):
    source = f"def parse(payload):\n    return dict(at={AT_S} + payload[0], level=payload[1])"
    write_decoder(harness.directory, source)
    run(harness, "r/a 000a\nr/a 01ff\n", JSON + FORMAT)
    assert list_rows(harness) == [("a", "level", 0, 10), ("a", "level", 1, 255)]

    arguments = (harness.directory / "history", harness.directory / "edgewater.toml", "m", "")
    earlier = open_mapped_file(*arguments).definition
    write_decoder(harness.directory, source.replace("level", "depth"))
    assert open_mapped_file(*arguments).definition != earlier
