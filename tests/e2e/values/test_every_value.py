"""Each value that a function returns or a sender delivers is stored once, or kept for a replay, or counted.

One stack receives seeded values of changing types through every entrance. A seed gives each sender one transport, and
three seeds in a row give it all of them.
"""

import json
import random
from collections import defaultdict
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.parse import quote

import pytest

from edgewater.status.status_file import read_status
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.definition.presets import PRESETS
from stream_jobs.ingest.mappings.formats.parsers import FORMATS
from stream_jobs.kafka.client.kafka_python import KafkaAdminClient, KafkaProducer
from tests.e2e.values.ledger import LONG_NAME, NAMES, LakeContents, SentValue, ValueSource
from tests.e2e.values.senders import COLUMNS, SENDERS, Sender
from tests.support.forked import run
from tests.support.ports import free_port
from tests.support.processes import edgewater
from tests.support.services.http import call
from tests.support.services.log_thread import log_thread
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

MESSAGES = 8
CALLS = 40
CELL_NAMES = tuple(name for name in COLUMNS if name != "n")
FUNCTION_STREAMS = {"measure": "readings", "air_a": "air", "air_b": "air"}
"""Two functions write one table, so neither can know the types that the other has given it."""
FUNCTION = """
@continuous(stream="{stream}")
def {name}():
    for device, fields in {calls!r}:
        yield fields if device == "gateway" else child(device, fields)
    threading.Event().wait()
"""


class Plan:
    """What each function and sender sends in one run, and the ledger of those values."""

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)
        self._values = ValueSource(self._rng)
        self.returned: list[SentValue] = []
        self.delivered: list[SentValue] = []
        self.transports = {
            sender: sender.transports[(seed + index) % len(sender.transports)] for index, sender in enumerate(SENDERS)
        }
        self.messages = {sender: self._plan_messages(sender) for sender in SENDERS}
        self.functions = "import threading\nfrom edgewater import child, continuous\n"
        for name, stream in FUNCTION_STREAMS.items():
            self.functions += FUNCTION.format(name=name, stream=stream, calls=self._plan_calls(name, stream))

    def _draw(self, ledger: list[SentValue], source: str, device: str, table: str) -> dict[str, object]:
        fields = self._values.draw_fields(CELL_NAMES if table else NAMES, may_be_bool=bool(table))
        row = self._values.next_number()
        ledger += [SentValue(source, device, name, value, table, row) for name, value in fields.items()]
        return {"n": row, **fields} if table else fields

    def _plan_messages(self, sender: Sender) -> list[tuple[str, bytes]]:
        messages = []
        for _ in range(MESSAGES):
            device = f"{sender.name}-{self._rng.randint(1, 2)}"
            fields = self._draw(self.delivered, sender.name, device, sender.table)
            for topic, payload in sender.write(device, fields):
                messages.append((topic, payload if isinstance(payload, bytes) else json.dumps(payload).encode()))
        return messages

    def _plan_calls(self, function: str, stream: str) -> list[tuple[str, dict[str, object]]]:
        table = "" if stream == "readings" else stream
        devices = self._rng.choices(["gateway", "meter-1", "meter-2"], k=CALLS)
        return [(device, self._draw(self.returned, function, device, table)) for device in devices]

    def write_config(self, folder: Path, kafka_servers: str, *, with_mistakes: bool) -> Path:
        text = "[mapping]\nhttp_port = 0\n"
        for sender, transport in self.transports.items():
            text += f'\n[[mappings]]\nname = "{sender.name}"\n{sender.keys}\n'
            if with_mistakes:
                text += f"{sender.mistake}\n"
            if transport == "kafka":
                text += f'kafka = "{sender.name}"\nbootstrap_servers = "{kafka_servers}"\n'
            elif transport == "http":
                (folder / f"{sender.name}.token").write_text(get_token(sender))
                text += f'http_token = "file:{folder / sender.name}.token"\n'
        (folder / "edgewater.toml").write_text(text)
        return folder / "edgewater.toml"


def get_token(sender: Sender) -> str:
    return f"the-secret-token-of-{sender.name}"


@pytest.fixture
def kafka_servers(tmp_path):
    """The address of the senders' own cluster, which has a topic for each of them."""
    with log_thread(tmp_path / "senders-log") as log:
        with closing(KafkaAdminClient(bootstrap_servers=log.bootstrap_servers)) as admin:
            admin.create_topics({sender.name: {"num_partitions": 1, "replication_factor": 1} for sender in SENDERS})
        yield log.bootstrap_servers


def send_messages(plan: Plan, run_dir: Path, mqtt_port: int, kafka_servers: str) -> None:
    http_port = int(read_status(run_dir, "mapping")["http"]["url"].rpartition(":")[2])

    with ExitStack() as clients:
        mqtt = clients.enter_context(MqttClient("127.0.0.1", mqtt_port, "senders"))
        kafka = clients.enter_context(closing(KafkaProducer(bootstrap_servers=kafka_servers)))
        for sender, messages in plan.messages.items():
            for topic, payload in messages:
                if plan.transports[sender] == "mqtt":
                    mqtt.publish(topic, payload)
                elif plan.transports[sender] == "kafka":
                    kafka.send(sender.name, key=topic.encode(), value=payload)
                else:
                    path = quote(f"/{topic}", safe="/?=&%")
                    answer = call(http_port, "POST", path, body=payload, Authorization=f"Token {get_token(sender)}")
                    assert answer.status in (204, 400), (sender.name, answer.status)
        kafka.flush(DEADLINE_S)


def count_left_out(data: Path) -> dict[str, int]:
    """Return the number of values that each function reports as left out."""
    functions = read_status(data / "run", "agent-gateway")["functions"]
    return {entry["name"]: entry.get("values_left_out", 0) for entry in functions}


def list_lost(plan: Plan, data: Path, counted: dict[str, int]) -> list[object]:
    """Return the values that are neither stored, nor in a dead letter, nor counted as beyond a limit."""
    contents = LakeContents(data / "lake", {"air", "mapped"})
    lost: list[object] = [
        sent for sent in plan.delivered if not contents.find(sent) and not contents.has_dead_letter(sent)
    ]

    for function in FUNCTION_STREAMS:
        missing = [sent for sent in plan.returned if sent.source == function and not contents.find(sent)]
        lost += [sent for sent in missing if not sent.is_too_large and not sent.name.startswith(LONG_NAME)]
        if len(missing) != counted.get(function):
            lost.append(f"{function} lacks {len(missing)} values, and has counted {counted.get(function)}")
    return lost


def list_storable(delivered: list[SentValue]) -> list[SentValue]:
    """Return the values that a correct mapping stores. The others stay in dead letters."""
    unreadable = {sender.name for sender in SENDERS if not sender.can_store}
    # A replay cannot add a cell to a stored row, so a row with a cell beyond the limit is kept whole.
    oversized_rows = {sent.row for sent in delivered if sent.table and sent.is_too_large}
    return [
        sent for sent in delivered if not (sent.is_too_large or sent.source in unreadable or sent.row in oversized_rows)
    ]


def assert_series_stay_apart(values: list[SentValue], contents: LakeContents) -> None:
    """A device's field has one name in the lake, which no other field has."""
    stored_by_sent = defaultdict(set)
    sent_by_stored = defaultdict(set)
    for sent in values:
        for place in contents.find(sent):
            stored_by_sent[sent.source, sent.device, sent.name].add(place)
            sent_by_stored[sent.source, place].add((sent.device, sent.name))
    assert [places for places in stored_by_sent.values() if len(places) > 1] == []
    assert [fields for fields in sent_by_stored.values() if len(fields) > 1] == []


@pytest.mark.parametrize(
    "offset", [0, pytest.param(1, marks=pytest.mark.extended), pytest.param(2, marks=pytest.mark.extended)]
)
def test_every_value_is_stored_once_or_kept_for_a_replay_or_counted(seed, offset, kafka_servers, tmp_path):
    plan = Plan(seed + offset)
    data = tmp_path / "data"
    functions = tmp_path / "functions.py"
    functions.write_text(plan.functions)
    config = plan.write_config(tmp_path, kafka_servers, with_mistakes=True)
    mqtt_port = free_port()

    options = ("--config", str(config), "--device", "gateway", "--mqtt-port", str(mqtt_port))
    up = RunningStack(data, str(functions), *options)
    try:
        up.start()
        send_messages(plan, data / "run", mqtt_port, kafka_servers)
        try:
            until(lambda: not list_lost(plan, data, count_left_out(data)), what="every value")
        except AssertionError:
            lost = list_lost(plan, data, count_left_out(data))
            pytest.fail(f"{len(lost)} of {len(plan.delivered) + len(plan.returned)} values are lost: {lost}")
        counted = count_left_out(data)
        assert up.interrupt() == 0
    finally:
        up.product.kill()

    # The second replay must not store again what the first has stored of a letter that it had to keep.
    plan.write_config(tmp_path, kafka_servers, with_mistakes=False)
    for _ in range(2):
        replay = run(edgewater("dead-letters", "replay", "--all", "--dir", data, "--config", config))
        assert "could not be replayed" in replay.stdout, replay.stderr

    assert list_lost(plan, data, counted) == []
    contents = LakeContents(data / "lake", {"air", "mapped"})
    assert [sent for sent in list_storable(plan.delivered) if not contents.find(sent)] == []
    assert_series_stay_apart(plan.delivered + plan.returned, contents)


def test_senders_cover_every_preset_and_format(tmp_path):
    config = Plan(0).write_config(tmp_path, "127.0.0.1:9092", with_mistakes=False)
    mappings = parse_mappings(config, config.read_text())
    assert {mapping.preset for mapping in mappings} - {""} == set(PRESETS)
    assert {mapping.format for mapping in mappings} == set(FORMATS)
