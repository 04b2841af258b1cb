"""Test numbers with thousands separators, the key `decimal`, and the problem that asks for it."""

import json

import pytest

from edgewater.cli.main import main
from edgewater.errors import SettingsError
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.message_handler import TIME_PROBLEM_S, MappingMessageHandler
from tests.support.data.kafka_runs import Run, Topic
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder

ROOMS = 'topic = "#"\ndevice = "{0}"\nunits = ["kW"]\n'
DECIMALS = ("", 'decimal = "."\n', 'decimal = ","\n')
NUMBERS = {  # The number of each text for each of DECIMALS.
    "980": (980, 980, 980),
    "21.5": (21.5, 21.5, 21.5),
    "45,5": (45.5, 45.5, 45.5),
    "0.480": (0.48, 0.48, 0.48),
    "1013.250": (1013.25, 1013.25, 1013.25),
    "1,004.82": (1004.82, 1004.82, 1004.82),
    "-1.004,82 hPa": (-1004.82, -1004.82, -1004.82),
    "1,234,567.5 kW": (1234567.5, 1234567.5, 1234567.5),
    "1,480": (None, 1480, 1.48),
    "1,480 ppm": (None, 1480, 1.48),
    "1,480 kW": (None, 1480, 1.48),
    "1.480": (1.48, 1.48, 1480),
    "1.480 kW": (1.48, 1.48, 1480),
    "1\u202f480,5": (None, 1480.5, 1480.5),
    "1'480 kW": (None, 1480, 1480),
    "1,480,000": (None, 1480000, None),
    "1.480.000": (None, None, 1480000),
    "1,480,5": (None, None, None),
    "1,480 MW": (None, None, None),
}
NEED_DECIMAL = {"1,480", "1,480 ppm", "1,480 kW", "1\u202f480,5", "1'480 kW"}
SENDERS = {
    "plain": ("", str),
    "object": ("", lambda text: json.dumps({"co2": text})),
    "list": ("", lambda text: json.dumps([{"co2": text}])),
    "pairs": ('format = "text"\n', lambda text: f"co2={text}"),
    "line": ('format = "influx"\n', lambda text: f'air co2="{text}"'),
}


def make_handler(keys, clock=None):
    clock = clock or ManualClock()
    letters = DeadLetterEncoder(clock, print)
    return MappingMessageHandler(make_decoder(keys).mapping, 65536, clock, print, letters, lambda _: None)


def send_burst(handler, payloads):
    """Return the numbers of messages that arrive together, which are decoded as columns where that is possible."""
    topics = ["hall/co2"] * len(payloads)
    encoded = [payload.encode() for payload in payloads]
    received_us = [RECEIVED_US] * len(payloads)
    numbers = []
    for indexes, uniform in handler.split_run(topics, encoded, received_us):
        if uniform is not None:
            handler.count_uniform(topics[: len(indexes)], uniform, received_us[: len(indexes)])
            numbers += [number for column in uniform.readings.values() for number in column]
            continue
        for index in indexes:
            items, letters = handler.handle(topics[index], encoded[index], RECEIVED_US)
            assert not letters
            numbers += [number for item in items for number in item.readings.values()]
    handler.report_activity()
    return numbers


@pytest.mark.parametrize("sender", SENDERS)
@pytest.mark.parametrize("decimal", DECIMALS)
@pytest.mark.parametrize("count", [1, 20])
def test_series_that_passes_999_has_its_numbers_or_a_problem(sender, decimal, count):
    keys, encode = SENDERS[sender]
    for text, numbers in NUMBERS.items():
        handler = make_handler(ROOMS + keys + decimal)
        for _ in range(2):  # The second burst teaches the decoder the shape.
            assert send_burst(handler, [encode("999")] * count) == [999] * count

        number = numbers[DECIMALS.index(decimal)]
        assert send_burst(handler, [encode(text)] * count) == ([] if number is None else [number] * count), text
        assert bool(handler.list_problems()) == (not decimal and text in NEED_DECIMAL), text


def test_cached_line_follows_decimal_and_keeps_its_text():
    decoder = make_decoder('topic = "#"\ndevice = "d"\nformat = "influx"\ndecimal = ","')
    for _ in range(2):
        (item,) = decoder.decode("t", b'air co2="1.480",flow=1.480', RECEIVED_US)
        assert (item.readings, item.texts) == ({"air.co2": 1480, "air.flow": 1.48}, {"air.co2": "1.480"})


def test_problem_names_the_sender_and_ends_after_its_last_such_value():
    clock = ManualClock()
    handler = make_handler(ROOMS, clock)
    for _ in range(3):
        send_burst(handler, ['{"co2": "1,480 ppm"}'] * 20)
        clock.advance(TIME_PROBLEM_S - 1)
        (problem,) = handler.list_problems().values()
        assert all(part in problem for part in ("'1,480 ppm'", "'hall/co2'", "device hall", 'decimal = "."'))

    clock.advance(1)
    send_burst(handler, ['{"co2": "980 ppm"}'])
    assert not handler.list_problems()


@pytest.mark.parametrize("keys", ["", 'prefix = "{1}"', 'names = { co2 = "code" }'])
def test_field_in_texts_raises_no_problem(keys):
    handler = make_handler(f'{ROOMS}texts = ["co2"]\n{keys}')
    assert send_burst(handler, ['{"co2": "1,480"}']) == []
    assert not handler.list_problems()


@pytest.mark.parametrize("wrap", [lambda text: json.dumps({"co2": text}), str])
@pytest.mark.parametrize(
    ("decimal", "text", "cell"), [("", "1,480", None), (DECIMALS[1], "1,480", 1480), (DECIMALS[2], "1.480", 1480)]
)
def test_declared_column_follows_decimal(wrap, decimal, text, cell):
    field = "value" if wrap is str else "co2"
    run = Run(f'stream = "air"\ncolumns = {{ co2 = {{ type = "int64", field = "{field}" }} }}\n{decimal}')
    run.read(Topic((b"office", wrap("980").encode()), (b"hall", wrap(text).encode())))
    assert run.list_cells("co2") == [(980,), (cell,)]
    assert ["device hall" in problem for problem in run.handler.list_problems().values()] == [True] * (not decimal)


def test_other_decimal_mark_is_refused():
    with pytest.raises(SettingsError, match=r"m\.toml:\d+: .*decimal is 'comma'"):
        make_decoder(ROOMS + 'decimal = "comma"')


def test_check_asks_for_decimal(tmp_path, capsys):
    config = tmp_path / "edgewater.toml"
    config.write_text(f'[[mappings]]\nname = "m"\n{ROOMS}')
    main(["mapping", "check", "--config", str(config), "--topic", "hall/co2", "--payload", "1,480 ppm"])
    assert "warning: mapping m stores '1,480 ppm' on 'hall/co2' only as text" in capsys.readouterr().out
