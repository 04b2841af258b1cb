"""Test a schema registry's outage in a running service, with a broker, a Kafka topic and HTTP."""

from collections import Counter
from contextlib import ExitStack

from tests.e2e.mappings.test_mapping_kafka import TOPIC, plant
from tests.e2e.mappings.test_saved_mappings import HOOK_KEY, broker, mappings, table  # noqa: F401 - fixtures
from tests.support.data.serializers import create_avro_writer, create_protobuf_writer, record_schema
from tests.support.services.http import HttpCaller
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.schema_registry import FakeRegistry
from tests.support.wait import until

COUNT = 20


def test_outage_of_a_registry_holds_only_its_own_messages_and_loses_none(
    mappings,  # noqa: F811 - the imported fixture
    broker,  # noqa: F811 - the imported fixture
    tmp_path,
):
    (tmp_path / "token").write_text(HOOK_KEY)
    with ExitStack() as stack:
        registry = stack.enter_context(FakeRegistry())
        write_avro = create_avro_writer(registry.url, record_schema("Sample", power="long"))
        payloads = [write_avro({"power": number}) for number in range(COUNT)]
        body = create_protobuf_writer(registry.url, "shop.Money", "http")({"cents": 0})
        registry.failure = 503, b"busy"

        devices = stack.enter_context(MqttClient(broker.host, broker.port, "devices"))
        records = stack.enter_context(plant(mappings.servers))
        settings = (
            table("mqtt", topic="avro/+", format="avro", schema_registry=registry.url)
            + table("http", http_token=f"file:{tmp_path / 'token'}", format="protobuf", schema_registry=registry.url)
            + table("kafka", kafka=TOPIC, format="avro", schema_registry=registry.url)
            + table("plain", topic="plain/+")
        )
        for payload in payloads:
            records._producer.send(TOPIC, key=b"kafka", value=payload)
        stack.enter_context(mappings.run(settings, mqtt=broker.url))
        caller = stack.enter_context(HttpCaller(mappings.http_port))

        def post():
            return caller.request("POST", "/proto/http", body=body, Authorization=f"Token {HOOK_KEY}").status

        def count_problems():
            return sum("answers 503" in str(problem) for problem in mappings.status.find_problems("mapping"))

        for payload in payloads:
            devices.publish("avro/mqtt", payload)
        devices.publish("plain/plain", b'{"power": 1}')
        assert post() == 503
        until(lambda: count_problems() == 3, what="the problems")
        mappings.wait_for_rows(1)

        registry.failure = None
        until(lambda: not any(entry["outage"] for entry in mappings.status.mappings), what="the end of the outages")
        assert post() == 204  # It repeats the request that got 503, so it is stored once.
        mappings.wait_for_rows(2 * COUNT + 2)

    expected = Counter((device, number) for device in ("mqtt", "kafka") for number in range(COUNT))
    expected.update([("plain", 1), ("http", 0)])
    assert Counter((device, value) for device, _, _, value in mappings.read_rows().elements()) == expected
