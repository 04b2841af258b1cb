"""Seeded tests of the payload formats: generated values are encoded, decoded by a mapping, and compared."""

import contextlib
import json
import random
import re

import cbor2
import msgspec
import pytest

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.formats.detection import detect_format
from stream_jobs.ingest.mappings.formats.sparkplug_nodes import MissingBirthError
from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder
from tests.support.services.sparkplug import encode_metric, encode_payload

AT_S = 1_767_319_445
ENCODERS = {
    "msgpack": msgspec.msgpack.encode,
    "cbor": cbor2.dumps,
    "json-in-string": lambda value: json.dumps({name: json.dumps(item) for name, item in value.items()}).encode(),
}


def generate_value(generator, depth):
    kind = generator.randrange(8) if depth else 0
    if kind == 0 and depth < 4:
        return {name: generate_value(generator, depth + 1) for name in generator.sample("abcü", 2)}
    if kind == 1 and depth < 4:
        return [generate_value(generator, depth + 1) for _ in range(2)]
    return generator.choice((None, True, "on", "idle", "12", generator.random(), generator.randint(-(2**63), 2**63)))


@pytest.mark.parametrize("name", ENCODERS)
def test_document_is_detected_and_gives_the_rows_of_its_json(name, seed):
    generator, lines = random.Random(seed), 'topic = "#"\ndevice = "d"\ntime = "meta.at"\n'
    as_json, decoder = make_decoder(lines), make_decoder(f'{lines}format = "{name}"')
    for _ in range(200):
        value = {"meta": {"at": AT_S + generator.randrange(1000)}, "data": generate_value(generator, 0)}
        payload = ENCODERS[name](value)
        assert detect_format("t", [payload]) == (name, [value], [])
        assert decoder.decode("t", payload, RECEIVED_US) == as_json.decode("t", json.dumps(value).encode(), RECEIVED_US)


def test_line_protocol_gives_each_field_under_its_series_at_any_precision(seed):
    generator, decoder = random.Random(seed), make_decoder('topic = "#"\nformat = "influx"\ndevice = "{field:tags.id}"')

    def generate_text(characters):
        return "x" + "".join(generator.choices(characters, k=generator.randrange(4)))

    def escape(text, special):
        return re.sub(f"[{special}]", r"\\\g<0>", text)

    for _ in range(200):
        lines, expected = [], []
        for device in generator.sample("abc", generator.randint(1, 3)):
            name, tag, key = (generate_text('ü ,="#') for _ in range(3))
            number, text = generator.randint(-999, 999), generate_text('ü ,="\\\n')
            encoded, value = generator.choice(
                ((f"{number}i", number), (repr(number / 7), number / 7), ('"' + escape(text, r'"\\') + '"', text))
            )
            series = f"{escape(name, ' ,')},id={device},place={escape(tag, ' ,=')}"
            lines.append(f"{series} on=t,{escape(key, ' ,=')}={encoded} {AT_S * 1000 ** generator.randrange(4)}")
            expected += [
                (device, AT_S * 10**6, f"{name}.{tag}.{field}", item) for field, item in (("on", 1), (key, value))
            ]
        payload = "\n".join(lines).encode()
        assert detect_format("t", [payload]).format == "influx", payload
        assert list_rows(decoder.decode("t", payload, RECEIVED_US)) == expected, payload


@pytest.mark.parametrize("loss", [0, 0.05])
def test_sparkplug_gives_the_right_name_or_a_reason_when_births_reassign_aliases(loss, seed):
    generator, decoder = random.Random(seed), make_decoder('format = "sparkplug"')
    aliases, seq, decoded, rejected = {}, 0, 0, 0
    for step in range(2000):
        device = generator.choice(("", "/p", "/q"))
        is_birth = device not in aliases or generator.random() < (0.1 if device else 0.005)
        if is_birth and not device:
            aliases, seq = {}, 0
        if is_birth:
            aliases[device] = dict(zip("abc", generator.sample(range(3), 3), strict=True))
            metrics = [encode_metric(name=name, alias=alias, datatype=3) for name, alias in aliases[device].items()]
            name, value = "sparkplug/online", 1
        else:
            name, value = generator.choice("abc"), generator.randint(-(2**31), 2**31 - 1)
            metrics = [encode_metric(alias=aliases[device][name], int_value=value % 2**32)]
        topic = f"spBv1.0/g/{'D' if device else 'N'}{'BIRTH' if is_birth else 'DATA'}/n{device}"
        payload, seq = encode_payload(seq, *metrics, timestamp=AT_S * 1000 + step), (seq + 1) % 256
        if generator.random() < loss:
            continue
        try:
            rows = list_rows(decoder.decode(topic, payload, RECEIVED_US))
        except MissingBirthError:
            rejected += 1
        else:
            decoded += not is_birth
            assert rows == [(device[1:] or "n", AT_S * 10**6 + step * 1000, name, value)]
    assert decoded > 100
    assert bool(rejected) == bool(loss)


@pytest.mark.parametrize(
    "lines",
    [
        'device = "{field:tags.host}"',
        'device = "{0}"\nprefix = "{field:tags.room}"\nignore = ["m.b", "tags.host"]\nnames = { "m.a" = "m.c" }',
        'device = "d{field:fields.a}"',
        'device = "d"\nscale = { "*a" = 0.5 }',
        'device = "d"\nvalues = { "007" = 1 }',
        'preset = "telegraf"',
    ],
)
@pytest.mark.parametrize("source", ['topic = "#"', 'http_token = "env:UNSET"'])
def test_lines_give_the_same_items_with_and_without_the_cache_of_series(source, lines, seed):
    generator = random.Random(seed)
    cached, general = (make_decoder(f'{source}\nformat = "influx"\n{lines}').lines for _ in range(2))
    general._series = None
    values = ["1.5", "-2i", "3i", "7u", "t", "9007199254740993i", "1e300", '"007"', '"a=1"', "-0", "-0i", "010", "5."]
    values += ["-1u", "1.5i", "1_0", "+1", "nan", "", "1,a=2", '""', '"on"', '"é"', '"x=1 5"']
    timestamps = ("", 5, -5, AT_S, AT_S * 1000, f" {AT_S}", "9" * 19, "1 2")

    def decode(decoder, *arguments):
        try:
            items = decoder.decode_line(*arguments, RECEIVED_US)
            return items, repr(list_rows(items))  # The text shows the order and the types too.
        except DecodeError as error:
            return str(error)

    for _ in range(600):
        tags = "".join(f",{tag}={generator.choice('xy')}" for tag in ("host", "room") if generator.random() < 0.9)
        names = generator.sample(["a", "b", "c", r"\=\ " + "n" * 200], generator.choice((1, 1, 2)))
        choices = values[:3] if generator.random() < 0.5 else values
        fields = ",".join(f"{name}={generator.choice(choices)}" for name in names)
        line = f"m{tags} {fields} {generator.choice(timestamps)}".strip().encode()
        arguments = (generator.choice("st"), line, generator.choice(("", "s", "ms")))
        assert decode(cached, *arguments) == decode(general, *arguments)
    assert cached._series is None or any(cached._series._layouts.values())


@pytest.mark.parametrize("births", [0, 0.1])
def test_sparkplug_messages_that_overtake_others_never_get_a_wrong_name(births, seed):
    generator, decoder = random.Random(seed), make_decoder('format = "sparkplug"')
    decoder.decode("spBv1.0/g/NBIRTH/n", encode_payload(0), RECEIVED_US)
    aliases, messages, sent = {}, [], []
    for step in range(1, 1000):
        device = generator.choice("pqr")
        is_birth = device not in aliases or generator.random() < births
        if is_birth:
            aliases[device] = dict(zip("abc", generator.sample(range(3), 3), strict=True))
            metrics = [encode_metric(name=name, alias=alias, datatype=3) for name, alias in aliases[device].items()]
        else:
            name = generator.choice("abc")
            metrics = [encode_metric(alias=aliases[device][name], int_value=step)]
            sent.append((device, name, step))
        payload = encode_payload(step % 256, *metrics, timestamp=AT_S * 1000 + step)
        arrival = step + (generator.uniform(0, 5) if generator.random() < 0.2 else 0)
        messages.append((arrival, f"spBv1.0/g/D{'BIRTH' if is_birth else 'DATA'}/n/{device}", payload))
    stored = []
    for _, topic, payload in sorted(messages):
        with contextlib.suppress(MissingBirthError):
            rows = list_rows(decoder.decode(topic, payload, RECEIVED_US))
            stored += [(device, name, value) for device, _, name, value in rows if name != "sparkplug/online"]
    assert len({*stored}) == len(stored) > 0.8 * len(sent)
    assert {*stored} <= {*sent}
    assert births or len(stored) == len(sent)


@pytest.mark.parametrize("name", ["influx", "sparkplug"])
def test_declared_string_keeps_its_number_and_can_be_restored_exactly(name, seed):
    generator = random.Random(seed)
    decoder = make_decoder(f'topic = "#"\ndevice = "d"\nformat = "{name}"')
    parts = (("", "", "-", "+", " "), ("1", "7", "007", "12", "250"), ("", "", ".", ".0", ".5", ".10"), ("", "", "E4"))
    for _ in range(200):
        text = "".join(map(generator.choice, parts))
        payload = f'm lot="{text}"'.encode()
        if name == "sparkplug":
            payload = encode_payload(0, encode_metric(name="m.lot", datatype=12, string_value=text))
        rows = list_rows(decoder.decode("spBv1.0/g/NBIRTH/n", payload, RECEIVED_US))
        number, *texts = (value for _, _, reading, value in rows if reading == "m.lot")
        assert number == float(text)
        assert texts == ([] if f"{number:g}" == text else [text])
