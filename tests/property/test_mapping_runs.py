"""Runs of any length must give what single messages give through the general decoder."""

import json
import random
from collections import defaultdict
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from unittest import mock

import pytest

from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.decoding import shape_learner
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.enrolled_devices import Enrollment
from stream_jobs.ingest.mappings.outbox.marks import JournalMarks
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.writing.mapped_batch import MappedBatch
from stream_jobs.ingest.mqtt_client.packets import PublishRun, encode_arrival
from tests.support.data.mapped_rows import make_decoder, use_general_decoder
from tests.support.fakes.mapping_service import deliver, get_mqtt_source

MESSAGES = 1500
NOW_S = ManualClock().time_us() // 1_000_000
PLAIN = 'topic = "s/#"\ndevice = "{1}"\n'
PLAIN_KINDS = [
    ("s/{}/a", '{"at":TIME,"level":NUMBER,"mode":WORD}'),
    ("s/{}/b", '{"at":TIME,"level":NUMBER,"in":{"x":[NUMBER,NUMBER],"y":null}}'),
]
CASES = {
    "named time": (PLAIN + 'time = "at"', PLAIN_KINDS),
    "keys": (PLAIN + 'ignore = ["in.x.0"]\nnames = { level = "l" }\nvalues = { idle = 3 }', PLAIN_KINDS),
    "own time": (PLAIN, [("s/{}/a", '{"ts":ZONED,"level":NUMBER}'), ("s/{}/b", '{"level":NUMBER}')]),
    "local time": (PLAIN + 'time = "at"\ntimezone = "Europe/Berlin"', [("s/{}/a", '{"at":BARE,"level":NUMBER}')]),
    "named values": (PLAIN + 'value = "v"', [("s/{}/a", '{"v":WORD}'), ("s/{}/b", '{"v":WORD}')]),
    "device in payload": ('topic = "s/#"\ndevice = "{field:id}"', [("s/{}", '{"id":DEVICE,"level":NUMBER}')]),
    "number": ('preset = "number"', [("sensors/{}/a", "NUMBER"), ("sensors/{}/bb", "NUMBER")]),
    "esphome": (
        'preset = "esphome"',
        [("{}/sensor/power/state", "NUMBER"), ("{}/sensor/t/state", "NUMBER"), ("{}/status", "ONLINE")],
    ),
    "tasmota": (
        'preset = "tasmota"',
        [
            ("tele/{}/SENSOR", '{"Time":BARE,"DS":{"Id":WORD},"ENERGY":{"Power":NUMBER,"Voltage":NUMBER}}'),
            ("tele/hall/{}/SENSOR", '{"Time":ZONED,"ENERGY":{"Power":NUMBER}}'),
            ("tele/{}/LWT", "ONLINE"),
        ],
    ),
    "zigbee2mqtt": (
        'preset = "zigbee2mqtt"',
        [
            ("zigbee2mqtt/{}", '{"last_seen":ZONED,"power":NUMBER,"state":WORD,"update":{"state":"idle"}}'),
            ("zigbee2mqtt/{}/availability", '{"state":"ONLINE"}'),
        ],
    ),
    "shelly": (
        'preset = "shelly"',
        [
            ("{}/events/rpc", '{"src":"s","params":{"ts":TIME,"switch:0":{"apower":NUMBER,"by":[NUMBER,1]}}}'),
            ("b{}/events/rpc", '{"params":{"ts":TIME,"events":[{"component":"input:0","event":PRESS}]}}'),
            ("{}/online", "ONLINE"),
        ],
    ),
    "shelly1": ('preset = "shelly1"', [("shellies/{}/relay/0/power", "NUMBER"), ("shellies/{}/online", "ONLINE")]),
    "victron": ('preset = "victron"', [("N/{}/battery/0/Power", '{"value":NUMBER}')]),
}
DEVICES = ["a", "b", "c", "dd", "ee", "f f", "f-f"]
ODD_VALUES = [
    '"45,5"', '"007"', '"12"', '"ON"', '""', '"nan"', '"inf"', '"5 W"', '"\\""', '"\\ud800"', '"1970-01-01T00:00:00"',
    "12E4", "1e400", "NaN", "9007199254740993", "-0", "true", "null", "[]", "{}", '1,"level":2', "offline", "{",
]  # fmt: skip


def make_payload(rng: random.Random, template: str, oddness: float) -> bytes:
    time = datetime.fromtimestamp(NOW_S - rng.randrange(3), UTC)
    usual = {
        "NUMBER": str(rng.choice((rng.randrange(1000), rng.random()))),
        "WORD": rng.choice(('"idle"', '"heat"', '"grün"')),
        "PRESS": rng.choice(('"single_push"', '"other"')),
        "DEVICE": json.dumps(rng.choice(DEVICES)),
        "TIME": str(int(time.timestamp())),
        "ZONED": json.dumps(time.isoformat()),
        "BARE": json.dumps(time.replace(tzinfo=None).isoformat()),
        "ONLINE": rng.choice(("online", "offline")),
    }
    text = template
    for word, value in usual.items():
        text = text.replace(word, value)
    if rng.random() < oddness / 4 and text.startswith("{"):
        return json.dumps(dict(reversed(json.loads(text).items()))).encode()

    for word, value in usual.items():
        template = template.replace(word, rng.choice(ODD_VALUES) if rng.random() < oddness else value)
    return template.encode()


def make_runs(rng: random.Random, kinds: list[tuple[str, str]], *, has_journal: bool) -> list[PublishRun]:
    runs = []
    number = 0
    weights = [1 if "ONLINE" in template else 40 for _, template in kinds]
    while number < MESSAGES:
        run = PublishRun([], [], [], [], retained=rng.random() < 0.03)
        oddness = rng.choice((0, 0.01, 0.05, 0.3))
        for _ in range(rng.choice((1, 2, 9, 40, 150))):
            number += 1
            ((topic, template),) = rng.choices(kinds, weights)
            packet_id = number if rng.random() < 0.95 else 0
            message_id = number.to_bytes(8) + bytes(8) if packet_id else b""
            properties = encode_arrival(NOW_S * 1_000_000 + number, message_id) if has_journal else b""
            run.topics.append(topic.format(rng.choice(DEVICES)))
            run.payloads.append(make_payload(rng, template, oddness))
            run.packet_ids.append(packet_id)
            run.properties.append(len(properties).to_bytes() + properties)
        runs.append(run)
    return runs


def collect(keys: str, runs: list[PublishRun], *, has_journal: bool, is_oracle: bool) -> tuple[dict, int]:
    """Return all that the messages lead to, and how many were decoded alone."""
    mappings = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\n{keys}')
    service = MappingService(MappingSettings(batch_rows_max=100), mappings, ManualClock())
    (session,) = get_mqtt_source(service).sessions
    handler = session.handler
    entries = []
    service._collector._session_of = lambda device: f"session{len(device) % 2}"
    service._log_writer.put = entries.append
    marks = JournalMarks(Path(), {})
    if has_journal:
        session.journal = mock.Mock()
        service._context.outbox = mock.Mock(marks=marks)
        # Early messages are a replay, and later ones have arrived before an erasure.
        marks.numbers[b"0" * 16] = 100
        erased_us = NOW_S * 1_000_000 + 300
        service._context.outbox.erasures.find_erased_since = lambda at_us: {"c"} if at_us <= erased_us else ()
        service._context.enrollment = Enrollment(frozenset(("b", "dd")), {}, frozenset(), frozenset(("s",)))
    if is_oracle:
        use_general_decoder(handler.decoder)
        runs = [PublishRun.of(run.get(index)) for run in runs for index in range(len(run))]

    with closing(service._log_writer), mock.patch.object(handler, "handle", wraps=handler.handle) as handle:
        for run in runs:
            deliver(service, run)
        service._flush()

    rows = defaultdict(list)
    batches = [entry for entry in entries if isinstance(entry, MappedBatch)]
    for batch in batches:
        for row in decode_rows(batch.body, batch.rows):
            rows[batch.stream, row["device"]].append(repr(row))

    acknowledged = session.acknowledgements.take_ready()
    for entry in entries:
        waiting = entry.taken if isinstance(entry, MappedBatch) else [entry.taken]
        assert all(pending.left > 0 for pending in waiting), "a message would be acknowledged before it is durable"
        service._on_durable(entry)
        acknowledged += session.acknowledgements.take_ready()

    outcome = {
        "rows": rows,
        "dead letters": sorted(entry.value for entry in entries if not isinstance(entry, MappedBatch)),
        "acknowledged": acknowledged,
        "marks": marks.numbers,
        "counts": handler.counts,
        "activity": (handler._activity.rows, handler._activity.indirect_rows, handler._activity.clock_offsets_us),
        "sent readings": dict(handler._sent_readings._by_device),
    }
    return outcome, handle.call_count


@pytest.mark.parametrize("has_journal", [False, True])
@pytest.mark.parametrize("name", CASES)
def test_runs_give_the_rows_dead_letters_and_acknowledgements_of_single_messages(name, has_journal, seed):
    keys, kinds = CASES[name]
    runs = make_runs(random.Random(f"{seed} {name}"), kinds, has_journal=has_journal)

    expected, _ = collect(keys, runs, has_journal=has_journal, is_oracle=True)
    outcome, alone_count = collect(keys, runs, has_journal=has_journal, is_oracle=False)
    for aspect, value in expected.items():
        assert outcome[aspect] == value, aspect
    assert outcome["acknowledged"] == [packet_id for run in runs for packet_id in run.packet_ids if packet_id]
    assert has_journal or alone_count < sum(map(len, runs))


@pytest.mark.parametrize("name", CASES)
def test_usual_messages_of_known_topics_are_decoded_together(name):
    keys, ((topic, template), *_) = CASES[name]
    rng = random.Random(1)
    topics = [topic.format(f"d{number}") for number in range(80)]
    runs = [
        PublishRun(topics, [make_payload(rng, template, 0) for _ in topics], [0] * 80, [b""] * 80) for _ in range(3)
    ]
    _, alone_count = collect(keys, runs, has_journal=False, is_oracle=False)
    assert alone_count == len(topics)


def test_shapes_stay_bounded_when_names_never_repeat(monkeypatch):
    monkeypatch.setattr(shape_learner, "CACHED_BYTES_MAX", 100_000)
    learner = shape_learner.ShapeLearner()
    route = make_decoder(PLAIN).get_route("s/a")
    for number in range(300):
        learner.learn(route, b'{"name%d":1}' % number)
        assert len(learner._shapes) < 25
