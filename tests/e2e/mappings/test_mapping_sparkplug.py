"""Test Sparkplug B through a broker, with the independent implementation aiospb as the edge node, and through Kafka."""

import os
import select
import socket
import socketserver
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from paho.mqtt.publish import single

from stream_jobs.kafka.client.kafka_python import KafkaProducer
from tests.e2e.mappings import test_mapping_kafka
from tests.e2e.mappings.test_mapping import deduplicated, mapping, ready, status
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.servers import EmbeddedLog
from tests.support.services.sparkplug import NODE_SCRIPT, aiospb_folder, encode_metric, encode_payload
from tests.support.wait import DEADLINE_S, until


def read_rows(log: EmbeddedLog) -> tuple[Counter[tuple[str, str, float]], list[str]]:
    """Return the readings as (device, name, value), and the topics of the dead letters."""
    rows, letters, _ = deduplicated(log)
    return Counter((device, name, value) for device, _, _, name, value in rows.elements()), [t for t, _ in letters]


def test_restarted_mapping_asks_aiospb_for_births_and_follows_its_new_aliases(
    mosquitto: Mosquitto, embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    requires("aiospb")
    process = mapping(tmp_path, mosquitto.url, embedded_log)
    (tmp_path / "edgewater.toml").write_text('[[mappings]]\nname = "plant"\nformat = "sparkplug"\n')

    def wait_for(rows: int, what: str) -> None:
        until(lambda: status(process).get("durable_rows") == rows, what=f"{what}\n{process.tail()}")

    with process:
        ready(process)
        command = [sys.executable, NODE_SCRIPT, mosquitto.host, str(mosquitto.port)]
        environment = {**os.environ, "PYTHONPATH": str(aiospb_folder())}
        with subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0, env=environment) as node:
            node.stdin.write(b"1\n")
            wait_for(5, "the births and the first data")
            assert process.terminate() == 0
            process.start()
            until(lambda: status(process).get("durable_rows") == 0 and status(process)["ready"], what="the restart")
            node.stdin.write(b"2\n")
            wait_for(3, "the requested births")
            node.stdin.write(b"3\n")
            wait_for(5, "the data with swapped aliases")
            node.kill()
        wait_for(7, "the will")
        assert process.terminate() == 0
    rows, letters = read_rows(embedded_log)
    assert rows == {
        ("gateway", "bdSeq", 0): 2,
        **{(device, "sparkplug/online", 1): 2 for device in ("gateway", "pump")},
        **{(device, "sparkplug/online", 0): 1 for device in ("gateway", "pump")},
        **{("pump", "level", value): 1 for value in (1, 3)},
        **{("pump", "offset", value): 1 for value in (-1, -3)},
    }
    assert letters == ["spBv1.0/plant/DDATA/gateway/pump"]


class StrictBroker(socketserver.BaseRequestHandler):
    """Relays a client to Mosquitto, and closes its connection if it publishes a command, as AWS IoT Core would."""

    def handle(self) -> None:
        with socket.create_connection(self.server.upstream) as upstream, suppress(ConnectionError):
            while True:
                source = select.select([self.request, upstream], [], [])[0][0]
                data = source.recv(65536)
                if source is self.request and b"/NCMD/" in data:
                    self.server.denials += 1
                    return
                if not data:
                    return
                (upstream if source is self.request else self.request).sendall(data)


@pytest.mark.extended
def test_mapping_stops_asking_a_broker_that_disconnects_it_and_goes_on_storing(
    mosquitto: Mosquitto, embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    def send(topic: str, seq: int, **metric: object) -> None:
        payload = encode_payload(seq, encode_metric(alias=1, int_value=seq, **metric))
        single(f"spBv1.0/plant/{topic}", payload, qos=1, hostname=mosquitto.host, port=mosquitto.port)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), StrictBroker) as relay, ExitStack() as cleanup:
        relay.upstream, relay.denials = (mosquitto.host, mosquitto.port), 0
        threading.Thread(target=relay.serve_forever, args=(0.05,), daemon=True).start()
        cleanup.callback(relay.shutdown)
        process = mapping(tmp_path, f"mqtt://127.0.0.1:{relay.server_address[1]}", embedded_log)
        (tmp_path / "edgewater.toml").write_text('[[mappings]]\nname = "plant"\nformat = "sparkplug"\n')
        cleanup.enter_context(process)
        ready(process)

        for connects in (2, 3):
            send(f"NDATA/node-{connects}", 9)
            until(lambda count=connects: status(process)["mqtt_connects"] >= count, what="the next connection")
        send("NBIRTH/working", 0, name="flow", datatype=3)
        send("NDATA/unknown", 9)
        send("NDATA/working", 1)
        until(lambda: status(process)["durable_rows"] == 3, what=f"the rows\n{process.tail()}")

        assert (relay.denials, status(process)["mqtt_connects"]) == (2, 3)
        assert "so the mapping stops asking" in str(status(process))
        assert process.terminate() == 0


@pytest.mark.extended
def test_kafka_mapping_resolves_aliases_with_the_topic_in_the_key(embedded_log: EmbeddedLog, tmp_path: Path) -> None:
    servers, topic = embedded_log.bootstrap_servers, test_mapping_kafka.TOPIC
    process = test_mapping_kafka.mapping(tmp_path, servers)
    (tmp_path / "edgewater.toml").write_text(f'[[mappings]]\nname = "plant"\nkafka = "{topic}"\nformat = "sparkplug"\n')
    test_mapping_kafka.make_topic(servers)
    with closing(KafkaProducer(bootstrap_servers=servers)) as producer:
        for kind, payload in (
            ("NDATA", encode_payload(9, encode_metric(alias=1, int_value=1))),
            ("NBIRTH", encode_payload(0, encode_metric(name="flow", alias=1, datatype=1, int_value=2))),
            ("NDATA", encode_payload(1, encode_metric(alias=1, int_value=253))),
        ):
            producer.send(topic, key=f"spBv1.0/plant/{kind}/gateway".encode(), value=payload, partition=0)
        producer.flush(DEADLINE_S)
    with process:
        until(lambda: status(process).get("durable_rows") == 3, what=f"the rows\n{process.tail()}")
        assert process.terminate() == 0
    rows, letters = read_rows(embedded_log)
    assert rows == {("gateway", "flow", 2): 1, ("gateway", "flow", -3): 1, ("gateway", "sparkplug/online", 1): 1}
    assert letters == ["spBv1.0/plant/NDATA/gateway"]
