"""The baseline for mapping.py: copy each MQTT message unchanged into one Kafka record, at least once.

    python benchmarks/support/bare_mapping.py gmqtt|paho PORT SERVERS LOG_TOPIC MESSAGES

confluent-kafka produces the record, and its delivery report triggers the PUBACK. Nothing is decoded, batched, numbered
or rejected. gmqtt has no public API for delayed acknowledgement, so one private method is replaced. The process prints
`ready`, and then `done` when all messages are acknowledged. It times out after TIMEOUT_S.
"""

import asyncio
import sys
import time
from typing import Any

from confluent_kafka import Producer

TIMEOUT_S = 120.0
CLIENT_ID = "edgewater-mapping-bare"
"""The embedded broker makes publishers wait only for a service's id."""


def _producer(servers: str) -> Any:
    options = {"bootstrap.servers": servers, "acks": "all", "linger.ms": 5, "log_level": 2}
    return Producer({**options, "queue.buffering.max.messages": 1_000_000})


def _raise_if(error: Any) -> None:
    if error is not None:
        raise SystemExit(f"append failed: {error}")


async def _gmqtt(port: int, servers: str, log_topic: str, messages: int) -> None:
    from gmqtt import Client, Subscription
    from gmqtt.mqtt.constants import MQTTv311
    from gmqtt.mqtt.handler import MqttPackageHandler

    producer = _producer(servers)
    done = 0

    def handle(handler: Any, mid: int, payload: bytes, _topic: str, _properties: Any) -> None:
        def delivered(error: Any, _message: Any) -> None:
            nonlocal done
            _raise_if(error)
            handler._send_puback(mid)  # noqa: SLF001 - there is no public way
            done += 1

        producer.produce(log_topic, payload, partition=0, on_delivery=delivered)

    MqttPackageHandler._handle_qos_1_publish_packet = handle  # noqa: SLF001 - as above
    client = Client(f"{CLIENT_ID}-gmqtt", clean_session=False)
    subscribed = asyncio.Event()
    client.on_subscribe = lambda *_: subscribed.set()
    await client.connect("127.0.0.1", port, version=MQTTv311)
    client.subscribe(Subscription("gmqtt/+/state", qos=1))
    await asyncio.wait_for(subscribed.wait(), 10)
    print("ready", flush=True)
    deadline = time.monotonic() + TIMEOUT_S
    while done < messages and time.monotonic() < deadline:
        producer.poll(0)
        await asyncio.sleep(0.001)
    await client.disconnect()


def _paho(port: int, servers: str, log_topic: str, messages: int) -> None:
    from paho.mqtt import client as paho
    from paho.mqtt.enums import CallbackAPIVersion

    producer = _producer(servers)
    done = 0

    def handle(_client: Any, _data: Any, message: Any) -> None:
        mid = message.mid

        def delivered(error: Any, _message: Any) -> None:
            nonlocal done
            _raise_if(error)
            client.ack(mid, 1)
            done += 1

        producer.produce(log_topic, bytes(message.payload), partition=0, on_delivery=delivered)

    client = paho.Client(
        CallbackAPIVersion.VERSION2, CLIENT_ID, clean_session=False, protocol=paho.MQTTv311, manual_ack=True
    )
    client.on_message = handle
    client.on_connect = lambda *_: client.subscribe("paho/+/state", 1)
    client.on_subscribe = lambda *_: print("ready", flush=True)
    client.connect("127.0.0.1", port)
    deadline = time.monotonic() + TIMEOUT_S
    while done < messages and time.monotonic() < deadline:
        client.loop(0.001)
        producer.poll(0)
    client.disconnect()


if __name__ == "__main__":
    _kind, _port, _servers, _topic, _messages = sys.argv[1:]
    if _kind == "gmqtt":
        asyncio.run(_gmqtt(int(_port), _servers, _topic, int(_messages)))
    else:
        _paho(int(_port), _servers, _topic, int(_messages))
    print("done", flush=True)
    sys.stdin.readline()
