"""Test that each kind of source waits for its decoder without holding up the loop, and loses nothing in an outage."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from edgewater.status.status_file import read_status
from stream_jobs.ingest.mappings.decoders.batches import find_decoder_problem
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.mqtt_source import held_runs
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.source import Role
from stream_jobs.ingest.mqtt_client.packets import Publish
from tests.support.data.decoders import FORMAT, list_calls, pack, write_decoder
from tests.support.data.mapped_rows import list_rows
from tests.support.fakes.mapping_service import deliver, get_mqtt_source
from tests.support.wait import DEADLINE_S, until
from tests.unit.stream_jobs.ingest.mappings.http_source.test_source import Harness, get_token
from tests.unit.stream_jobs.ingest.mappings.kafka_source.test_keys import Run, Topic

MAPPING = f'[[mappings]]\nname = "m"\ntopic = "+/#"\ndevice = "{{0}}"\nends_offline = ["power"]\n{FORMAT}'


class MqttService:
    def __init__(self, folder):
        self.folder = folder
        self.service = MappingService(MappingSettings(run_dir=str(folder)), parse_mappings(folder / "m.toml", MAPPING))
        (self.session,) = get_mqtt_source(self.service).sessions
        self.items = []
        self.service._collector.add = lambda _mapping, item, _pending: self.items.append(item)
        self.service._serve_turns({})

    def send(self, packet_id, topic, payload, *, duplicate=False):
        return deliver(self.service, Publish(topic, payload, packet_id, 1, duplicate, False))

    def serve(self):
        """Run the loop once, and return the values so far."""
        self.service._serve_turns({})
        self.service._write_status("running")
        return [row[3] for row in list_rows(self.items)]

    def get_problem(self):
        self.serve()
        return read_status(self.folder, "mapping")["mappings"][0].get("problem")


@pytest.fixture
def mqtt(tmp_path):
    mqtt = MqttService(tmp_path)
    with closing(mqtt.service._log_writer):
        yield mqtt


def test_mqtt_messages_wait_unacknowledged_and_are_decoded_once(mqtt, tmp_path):
    write_decoder(tmp_path)
    (tmp_path / "hold").touch()
    mqtt.send(1, "plug/power", pack(7))
    until(lambda: not mqtt.serve() and list_calls(tmp_path), what="the call")
    mqtt.send(2, "plug/availability", b"\xff")
    assert mqtt.serve() == []
    assert mqtt.session.acknowledgements.take_ready() == []

    mqtt.session.acknowledgements.on_connect(session_present=True)
    mqtt.send(1, "plug/power", pack(7), duplicate=True)
    mqtt.send(2, "plug/availability", b"\xff", duplicate=True)
    (tmp_path / "hold").unlink()
    until(lambda: "unavailable" in mqtt.serve(), what="the end of the value")
    assert mqtt.serve().count(7) == 1
    assert mqtt.session.acknowledgements.take_ready() == [1, 2]
    assert list_calls(tmp_path) == [pack(7), b"\xff"]


@pytest.mark.parametrize("correction", ["decoder", "settings"])
def test_mqtt_outage_is_a_problem_and_makes_no_dead_letter(mqtt, tmp_path, monkeypatch, correction):
    monkeypatch.setattr(held_runs, "HELD_BYTES_MAX", 300)
    write_decoder(tmp_path, "def parse(:")
    assert mqtt.send(1, "plug/power", pack(1))
    assert not mqtt.send(2, "plug/power", pack(2))
    assert "SyntaxError" in until(mqtt.get_problem, what="the problem")
    assert mqtt.session.acknowledgements.take_ready() == []

    if correction == "decoder":
        write_decoder(tmp_path)
    else:
        (tmp_path / "other.py").write_text("def parse(payload):\n    return payload[1]")
        mqtt.service._sources.set_mappings(parse_mappings(tmp_path / "m.toml", MAPPING.replace("decode.", "other.")))
    until(lambda: mqtt.serve() == [1, 2], what="the rows")
    assert not mqtt.get_problem()
    assert mqtt.session.counts.dead_letters == 0


def test_shutdown_decodes_the_held_messages(mqtt, tmp_path):
    write_decoder(tmp_path)
    mqtt.send(1, "plug/power", pack(7))
    mqtt.service._log_writer.state = "connected"
    mqtt.service._append_and_acknowledge = lambda: None
    mqtt.service._decode_accepted(time.monotonic() + DEADLINE_S)
    assert [item.readings for item in mqtt.items] == [{"power": 7}]


def test_service_that_becomes_a_standby_leaves_held_messages_to_the_owner(mqtt, tmp_path):
    mqtt.send(1, "plug/power", pack(1))
    mqtt.service._sources.set_roles({"m": Role.STANDBY})
    mqtt.service._sources.set_roles({"m": Role.OWNER})
    mqtt.send(1, "plug/power", pack(2))
    write_decoder(tmp_path)
    assert until(mqtt.serve, what="a row") == [2]


@pytest.fixture
def http(tmp_path):
    with closing(Harness(tmp_path)) as harness:
        (tmp_path / "lora").write_text(get_token("lora"))
        text = f'{harness.text}[[mappings]]\nname = "lora"\nhttp_token = "file:lora"\ndevice = "{{0}}"\n{FORMAT}'
        harness.service._sources.set_mappings(parse_mappings(tmp_path / "m.toml", text))
        yield harness


def await_status(http, request):
    until(lambda: http.serve_turns() or http.store() or request.done(), what="the response")
    return request.result().status


def test_http_request_that_waits_for_its_decoder_holds_up_no_other_mapping(http, tmp_path):
    write_decoder(tmp_path)
    (tmp_path / "hold").touch()
    good, bad = http.send("lora", pack(7), "/barn"), http.send("lora", b"x", "/barn")
    http.clock.advance(MappingSettings().log_timeout_s + 1)
    http.serve_turns()
    assert http.call("hook", b'{"level": 1}', "/well").status == 204
    assert not http.http.register(None, 0.0)

    (tmp_path / "hold").unlink()
    assert (await_status(http, good), await_status(http, bad)) == (204, 400)
    assert http.rows == Counter([("well", "level", 1), ("barn", "power", 7)])
    assert http.letters == [b"x"]


def test_http_answers_503_in_an_outage_and_stores_the_retry_once(http, tmp_path):
    assert await_status(http, http.send("lora", pack(7), "/barn")) == 503  # It was admitted before the failure.
    assert http.send("lora", pack(7), "/barn").result().status == 503

    decoder = write_decoder(tmp_path)
    until(lambda: not find_decoder_problem([decoder]), what="the reload")
    assert await_status(http, http.send("lora", pack(7), "/barn")) == 204
    assert (http.rows, http.letters) == (Counter([("barn", "power", 7)]), [])


def test_kafka_records_wait_in_an_outage_and_only_the_culprit_is_a_dead_letter(tmp_path):
    decoder = write_decoder(tmp_path, "import absent")
    run = Run(f'format = "{decoder}"')
    topic = Topic((b"a", pack(1)), (b"b", b"crash"), (b"c", pack(3)))
    with ThreadPoolExecutor(1) as thread:
        reading = thread.submit(run.read, topic)
        try:
            until(lambda: run.ready or reading.done(), what="the outage")
            assert topic.position is None
            write_decoder(tmp_path)
            reading.result(DEADLINE_S)
        finally:
            run.stop()
    assert run.list_cells("device", "value") == [("a", 1), ("c", 3)]
    assert [letter.payload for letter in run.letters] == [b"crash"]


def test_kafka_key_is_decoded_once_for_its_column(tmp_path):
    columns = 'stream = "plugs"\ncolumns = { id = { type = "int64", key = "power" }, level = "int64" }'
    run = Run(f'key_format = "{write_decoder(tmp_path)}"\n{columns}')
    run.read(Topic((pack(200), b'{"level": 1}'), (b"x", b'{"level": 2}'), (pack(200), b'{"level": 3}')))
    assert run.list_cells("id", "level") == [(200, 1), (200, 3)]
    assert "unpack requires" in run.letters[0].reason
    assert list_calls(tmp_path) == [pack(200), b"x"]
