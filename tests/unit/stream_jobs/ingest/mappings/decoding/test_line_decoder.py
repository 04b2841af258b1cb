"""Test what becomes of bad lines, of timestamps and of tags in line protocol."""

import pytest

from edgewater.protocol.dead_letter_records import decode_dead_letter
from edgewater.protocol.fixed_phrases import find_line_precision
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.decoding import line_fast_path
from stream_jobs.ingest.mappings.decoding.line_decoder import SEPARATE_LETTERS_MAX, LineDecoder
from stream_jobs.ingest.mappings.formats.line_protocol import split_lines
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder, read_values

BY_HOST = 'format = "influx"\ndevice = "{field:tags.host}"\n'
MQTT = 'topic = "#"\n' + BY_HOST
HTTP = 'http_token = "env:UNSET"\n' + BY_HOST
PRESET = 'topic = "#"\nformat = "influx"\npreset = "telegraf"\n'


def handle(keys, *payloads):
    """Return the rows, dead letters and alerts of a running mapping that receives these messages."""
    clock = ManualClock()
    rows, letters, alerts = [], [], []
    encoder = DeadLetterEncoder(clock, alerts.append)
    handler = MappingMessageHandler(make_decoder(keys).mapping, 65536, clock, alerts.append, encoder, lambda _: None)
    for payload in payloads:
        items, dead_letters = handler.handle("t", payload, RECEIVED_US)
        rows += list_rows(items)
        letters += map(decode_dead_letter, dead_letters)
        handler.report_activity()
    return rows, letters, alerts


def test_bad_line_of_a_message_costs_only_that_line():
    rows, letters, _ = handle(MQTT, b"m,host=a f=1\nm,host=a f=oops\nm f=3\nm,host=\xff f=4\nm,host=a f=5")
    assert [value for *_, value in rows] == [1, 5]
    assert [letter.payload for letter in letters] == [b"m,host=a f=oops", b"m f=3", b"m,host=\xff f=4"]
    assert letters[1].reason.startswith("mapping m: line 3: the message has no field tags.host")


def test_many_bad_lines_share_a_few_dead_letters_and_none_is_dropped():
    malformed = [b"m f=x%d" % number for number in range(1500)]
    without_host = [b"m f=%d" % number for number in range(1500)]
    _, letters, alerts = handle(MQTT, b"\n".join(malformed + without_host))
    assert len(letters) == SEPARATE_LETTERS_MAX + 2
    assert [line for letter in letters for line in letter.payload.split(b"\n")] == malformed + without_host
    assert not alerts

    corrected = make_decoder('topic = "#"\nformat = "influx"\ndevice = "d"')
    assert [row[3] for row in list_rows(corrected.decode("t", letters[-1].payload, RECEIVED_US))] == [*range(1500)]


def test_shared_dead_letter_keeps_its_precision_and_is_small_enough_to_be_replayed():
    lines = split_lines(b"m f=1 490000\n" * 100)
    items, rejected, _ = make_decoder(HTTP, 200).lines.decode_lines("t", lines, RECEIVED_US, "h")
    assert not items
    assert sum(len(group.lines) for group in rejected) == 100
    assert max(len(group.payload) for group in rejected) <= 200
    assert {find_line_precision(group.reason) for group in rejected} == {"h"}


@pytest.mark.parametrize(("payload", "reason"), [(b'{\n"a": 1\n}', "not line protocol"), (b"\x81\xa1a\n", "msgpack")])
def test_message_in_another_format_stays_whole(payload, reason):
    _, (letter,), _ = handle(MQTT, payload)
    assert letter.payload == payload
    assert reason in letter.reason


@pytest.mark.parametrize(
    ("precision", "timestamp"),
    [("", 1_764_000_000), ("", 1_764 * 10**15), ("u", 1_764 * 10**12), ("ms", 1_764 * 10**9), ("h", 490_000)],
)
def test_timestamp_is_read_in_its_precision(precision, timestamp):
    payload = b"m,host=a f=1 %d\n" % timestamp * 2  # The second line is read by the cache.
    items = make_decoder(HTTP).decode("t", payload, RECEIVED_US, precision)
    assert [item.time_us for item in items] == [1_764 * 10**12] * 2


def test_line_without_a_timestamp_raises_no_alert_and_one_from_an_unset_clock_does():
    assert handle(MQTT, b"m,host=a f=1") == ([("a", RECEIVED_US, "m.f", 1)], [], [])
    rows, letters, (alert,) = handle(MQTT, b"m,host=a f=1 5", b"m,host=a f=2 6")
    assert (rows, letters) == ([("a", RECEIVED_US, "m.f", 1), ("a", RECEIVED_US, "m.f", 2)], [])
    assert "check the sender's clock" in alert


def test_http_client_is_told_of_an_invalid_time_unless_the_series_is_ignored():
    decoder = make_decoder(HTTP + 'ignore = ["n"]')
    items, (rejected,), _ = decoder.lines.decode_lines("t", split_lines(b"m,host=a f=1 5\nn,host=a f=1 5"), RECEIVED_US)
    assert (items, rejected.payload) == ([], b"m,host=a f=1 5")
    replayed = make_decoder(MQTT).decode("api/v2/write", rejected.payload, RECEIVED_US, "ns")
    assert list_rows(replayed) == [("a", RECEIVED_US, "m.f", 1)]


@pytest.mark.parametrize("source", [MQTT, PRESET])
@pytest.mark.parametrize(
    ("keys", "name"),
    [
        ("", "disk.sda.ext4./.used"),
        ('tags = ["path", "tags.device", "host", "absent"]', "disk.sda./.used"),
        ('ignore = ["tags.fstype"]', "disk.sda./.used"),
        ("tags = []", "disk.used"),
        ('tags = ["device"]\ntag_keys = true', "disk.device=sda.used"),
    ],
)
def test_tags_and_tag_keys_shape_the_name(source, keys, name):
    line = b"disk,path=/,host=a,device=sda,fstype=ext4 used=1"
    assert read_values(make_decoder(source + keys), "t", line) == {name: 1}


def test_tags_apply_to_telegrafs_json_and_to_no_other_json():
    payload = b'{"name": "m", "tags": {"host": "a", "x": "1", "y": "2"}, "fields": {"f": 1}}'
    decoder = make_decoder('preset = "telegraf"\ntags = ["y"]\ntag_keys = true')
    assert read_values(decoder, "telegraf/t", payload) == {"m.y=2.f": 1}
    assert "`tags` has no effect" in make_decoder('preset = "tasmota"\ntags = []').mapping.warnings[0]


@pytest.mark.parametrize("source", [MQTT, PRESET])
@pytest.mark.parametrize("value", [b"1", b'"open"'])
def test_series_with_one_name_are_reported_once_with_the_setting(source, value):
    payloads = [b"door,host=a,%b=hall f=%b" % (key, value) for key in (b"from", b"to", b"via")]
    _, _, (alert,) = handle(source, *payloads)
    assert "'door,from=hall' and 'door,to=hall'" in alert
    assert "tag_keys = true" in alert

    rows, _, alerts = handle(source + "tag_keys = true", *payloads)
    assert ([row[2] for row in rows], alerts) == (["door.from=hall.f", "door.to=hall.f", "door.via=hall.f"], [])


@pytest.mark.parametrize(
    ("keys", "payload"),
    [
        ("", b"m,host=a,from=x f=1\nm,host=b,to=x f=1\nm,host=a,to=x g=1"),
        ('ignore = ["tags.build"]', b"m,host=a,build=1 f=1\nm,host=a,build=2 f=1"),
    ],
)
def test_series_that_stay_apart_or_are_merged_on_purpose_are_not_reported(keys, payload):
    assert handle(MQTT + keys, payload)[2] == []


@pytest.mark.parametrize("source", [MQTT, PRESET])
@pytest.mark.parametrize("field", ["disk.sda.used", "disk.used", "fields.used", "used"])
def test_keys_take_a_field_as_the_line_has_it(source, field):
    def read(keys):
        return read_values(make_decoder(source + keys), "t", b"disk,host=a,drive=sda used=4,free=1")

    assert read(f'fields = ["{field}"]') == {"disk.sda.used": 4}
    assert read(f'ignore = ["{field}"]') == {"disk.sda.free": 1}
    assert read(f'scale = {{ "{field}" = 0.5 }}') == {"disk.sda.free": 1, "disk.sda.used": 2}
    name = "full" if field == "disk.sda.used" else "disk.sda.full"
    assert read(f'names = {{ "{field}" = "full" }}') == {"disk.sda.free": 1, name: 4}


@pytest.mark.parametrize("source", [MQTT, PRESET])
@pytest.mark.parametrize(("key", "name"), [("fields", "disk.sda.f"), ("ignore", "cpu.0.f")])
def test_fields_and_ignore_take_a_measurement(source, key, name):
    payload = b"disk,host=a,drive=sda f=1\ncpu,host=a,core=0 f=1"
    assert read_values(make_decoder(f'{source}{key} = ["disk"]'), "t", payload) == {name: 1}


def test_long_series_that_differ_in_the_middle_stay_apart():
    payload = b"\n".join(b"m,host=a,id=%b%d%b f=%d" % (b"x" * 200, index, b"y" * 200, index) for index in (1, 2))
    rows, letters, alerts = handle(MQTT, payload, payload)
    assert (len({row[2:] for row in rows}), len({row[2] for row in rows}), letters, alerts) == (2, 2, [], [])
    assert all(len(name) <= 128 and name.endswith(".f") for _, _, name, _ in rows)


def test_column_names_a_field_or_tag_as_the_line_has_it():
    columns = 'used = "int64", drive = "string", name = "string", free = { type = "int64", field = "disk.free" }'
    decoder = make_decoder(f'{MQTT}stream = "disks"\ncolumns = {{ {columns} }}')
    (item,) = decoder.decode("t", b"disk,host=a,drive=sda,name=tag used=1i,free=2i", RECEIVED_US)
    assert item.row == (1, "sda", "disk", 2)


def test_full_cache_stays_bounded_and_takes_new_series_later(monkeypatch):
    monkeypatch.setattr(line_fast_path, "CACHED_BYTES_MAX", 10_000)
    decoder = make_decoder(MQTT)
    lines = [b"m,host=a,id=%d f=1" % number for number in range(100, 150)]
    decoder.decode("t", b"\n".join(lines), RECEIVED_US)
    cache = decoder.lines._series
    assert 5 <= sum(cache.read_line("t", line, "", 0) is not None for line in lines) <= 15

    decoder.decode("t", b"\n".join([lines[-1]] * 150), RECEIVED_US)
    assert cache.read_line("t", lines[-1], "", 0) is not None


def test_long_lines_of_many_hosts_are_mapped_once_each(monkeypatch):
    decoder = make_decoder(MQTT)
    fields = ",".join(f"usage_{number}=12.34567890123456789{'0' * 200}" for number in range(10))
    lines = [f"cpu,host=server-{number} {fields}".encode() for number in range(1200)]
    first = [decoder.decode("t", line, RECEIVED_US) for line in lines]
    assert decoder.lines._series._budget._bytes / len(lines) * 75_000 < line_fast_path.CACHED_BYTES_MAX

    monkeypatch.delattr(LineDecoder, "_apply_mapping")
    assert [decoder.decode("t", line, RECEIVED_US) for line in lines] == first


def test_json_of_many_topics_that_name_their_readings_is_mapped_once_each(monkeypatch):
    decoder = make_decoder('topic = "#"\ndevice = "plant"\nreading = "{0}"\nvalue = "v"')
    monkeypatch.delattr(type(decoder), "decode_value")
    for number in range(1200):
        assert read_values(decoder, f"tag{number}", b'{"v": 1}') == {f"tag{number}": 1}
