"""Test the user's decoder in a running service, with a broker, a Kafka topic and HTTP."""

from collections import Counter
from contextlib import ExitStack

from stream_jobs.ingest.mappings.decoders import process
from stream_jobs.ingest.mappings.mqtt_source import held_runs
from tests.e2e.mappings.test_mapping_kafka import TOPIC, plant
from tests.e2e.mappings.test_saved_mappings import HOOK_KEY, broker, mappings, table  # noqa: F401 - fixtures
from tests.support.data.decoders import pack, write_decoder
from tests.support.services.http import HttpCaller
from tests.support.services.mqtt_client import MqttClient
from tests.support.wait import DEADLINE_S, until

COUNT = 100


def test_outage_of_a_decoder_holds_only_its_own_messages_and_loses_none(
    mappings,  # noqa: F811 - the imported fixture
    broker,  # noqa: F811 - the imported fixture
    tmp_path,
    monkeypatch,
):
    monkeypatch.setattr(process, "CALL_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(held_runs, "HELD_BYTES_MAX", 2000)
    (tmp_path / "token").write_text(HOOK_KEY)
    write_decoder(tmp_path, "import absent")

    def version(kafka_name, kafka_format):
        return (
            table("mqtt", topic="lora/+", format="decode.py:parse")
            + table("http", http_token=f"file:{tmp_path / 'token'}", format="decode.py:parse")
            + table("plain", topic="plain/+")
            + table(kafka_name, kafka=TOPIC, format=kafka_format)
        )

    with ExitStack() as stack:
        devices = stack.enter_context(MqttClient(broker.host, broker.port, "devices"))
        records = stack.enter_context(plant(mappings.servers))
        for number in range(COUNT):
            records._producer.send(TOPIC, key=b"kafka", value=pack(number))
        stack.enter_context(mappings.run(version("kafka", "misspelled.py:parse"), mqtt=broker.url))
        caller = stack.enter_context(HttpCaller(mappings.http_port))

        def post():
            return caller.request("POST", "/lora/http", body=pack(1), Authorization=f"Token {HOOK_KEY}").status

        for number in range(COUNT):
            devices.publish("lora/mqtt", pack(number))
        devices.publish("plain/plain", b'{"power": 1}')
        until(lambda: sum("decoder" in entry["outage"] for entry in mappings.status.mappings) == 3, what="the outages")
        assert any("No module named 'absent'" in str(problem) for problem in mappings.status.find_problems("mapping"))
        mappings.wait_for_rows(1)
        assert post() == 503

        write_decoder(tmp_path)
        mappings.save(version("renamed", "decode.py:parse"))
        until(lambda: not any(entry["outage"] for entry in mappings.status.mappings), what="the end of the outages")
        assert post() == 204
        mappings.wait_for_rows(2 * COUNT + 2)

    expected = Counter((device, number) for device in ("mqtt", "kafka") for number in range(COUNT))
    expected.update([("plain", 1), ("http", 1)])
    assert Counter((device, value) for device, _, _, value in mappings.read_rows().elements()) == expected
