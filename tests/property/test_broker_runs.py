"""However a publisher's bytes are divided into reads, the broker does the same as with one message at a time.

The reference is the general parser with runs of one, so the parser of runs is compared with it too.
"""

import asyncio
import itertools
import random
from unittest import mock

import pytest

from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, parse_grants
from edgewater_server.brokers.mqtt_broker.connection import ClientConnection, Credentials
from edgewater_server.brokers.mqtt_broker.journal import get_number, read_journal, split_message
from stream_jobs.ingest.mqtt_client.packets import read_arrival_us
from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_packet, encode_string
from tests.support.fakes.journaling_broker import connect_mapping, mapping, run_broker, subscribe

TOPICS = (
    *("plant/a", "plant/b", "plant/größe", "plant/" + "long" * 70, "yard/a", "yard/b\\c"),
    *("unread/a", "denied/a", "edgewater/batch/1/pump", "$SYS/state"),
)
PROPERTIES = (b"", b"", b"\x01\x01", b"\x26" + encode_string("unit") + encode_string("°C" * 50))
INVALID_TOPICS = (b"", b"plant/+", b"plant/#", b"plant/\0", b"plant/\xff")
GRANTS = "gateway deny denied/#; gateway write #"
MAPPINGS = mapping() + mapping("wide", "+/a")
PINGREQ, PINGRESP = b"\xc0\x00", b"\xd0\x00"


def encode_message(topic, payload, flags, packet_id, properties):
    """`properties` is None for MQTT 3.1.1."""
    body = len(topic).to_bytes(2) + topic + (packet_id.to_bytes(2) if flags & 0x06 else b"")
    if properties is not None:
        body += encode_packet(0, properties)[1:]
    return encode_packet(0x30 | flags, body + payload)


def encode_invalid_message(generator, version):
    properties = b"" if version == 5 else None
    choices = [encode_message(topic, b"1", 0x02, 1, properties) for topic in INVALID_TOPICS]
    choices.append(encode_message(b"plant/a", b"1", 0x02, 0, properties))
    choices.append(encode_message(b"plant/a", bytes(5000), 0x02, 1, properties))
    if version == 5:
        choices.append(encode_message(b"plant/a", b"1", 0x02, 1, b"\x23\x00\x01"))
    return generator.choice(choices)


def generate_packets(generator, version):
    """Return stretches of alike messages, with other packets between them, and perhaps an invalid one at the end."""
    packets = []
    for _ in range(12):
        topics = generator.sample(TOPICS, generator.choice([1, 3, len(TOPICS)]))
        qos_levels = generator.choice([[1], [1], [1], [0], [0, 1], [1, 2]])
        retain_and_duplicate = generator.choice([0, 0, 0, 0x01, 0x01, 0x08])
        for _ in range(generator.choice([1, 5, 30])):
            qos = generator.choice(qos_levels)
            packet_id = generator.randint(1, 3) if qos == 2 else len(packets) + 4
            payload = generator.choice([b"", b"1", b"1", b"%d" % len(packets), generator.randbytes(130)])
            properties = generator.choice(PROPERTIES) if version == 5 else None
            topic = generator.choice(topics).encode()
            packets.append(encode_message(topic, payload, qos << 1 | retain_and_duplicate, packet_id, properties))
        packets.append(generator.choice([PINGREQ, b"\x40\x02\x00\x09", b"\x62\x02\x00\x01"]))
    return packets


def encode_sender_connect(version, is_bridge):
    if version == 5:
        return encode_connect("gateway", will=("$SYS/broker/connection/site/state", "0") if is_bridge else ())
    return encode_packet(0x10, encode_string("MQTT") + bytes([4 | is_bridge << 7, 2, 0, 0]) + encode_string("gateway"))


def divide(generator, data):
    cuts = sorted(generator.sample(range(1, len(data)), generator.choice([0, 3, 60])))
    return [data[start:end] for start, end in itertools.pairwise([0, *cuts, len(data)])]


async def settle(broker, client):
    await broker.mappings.wait_until_idle()
    await client.send(b"")


def list_acknowledgements(data):
    """Return the PUBACKs and PUBRECs. Other replies do not wait for syncs, so their place among these varies."""
    packets = []
    while data:
        packet, data = data[: 2 + data[1]], data[2 + data[1] :]
        packets.append(packet)
    return [packet for packet in packets if packet[0] in (0x40, 0x50)], packets.count(PINGRESP)


def describe_journal(path):
    """Return the records without the start id and the time, which differ between two brokers."""
    records = read_journal(path).records
    messages = [split_message(record) for record in records]
    return [(get_number(record), *message[:2], message[3]) for record, message in zip(records, messages, strict=True)]


async def observe(folder, connect, reads, invalid, sync_before_ack):
    """Return all that the broker does with these reads."""
    folder.mkdir()
    settings = {"sync_before_ack": sync_before_ack, "queue_messages_max": 4, "packet_bytes_max": 4096}
    async with run_broker(folder, MAPPINGS, stall_timeout_s=3600, **settings) as broker:
        broker.router.set_access(AccessControlList(parse_grants(GRANTS)), ())
        journaled = await connect_mapping(broker)
        panel = await subscribe(broker, "#", "panel")
        slow_service = await subscribe(broker, "yard/#", "edgewater-mapping-yard", receive_maximum=3)
        sender = FakeSocket(broker, Credentials(certificate_name="gateway"))
        await sender.send(connect)
        for data in reads:
            await sender.send(data)

        # The slow service stops the sender within its runs.
        received_at_stops = []
        acknowledged = 0
        while packet_ids := [message.packet_id for message in slow_service.messages if message.qos][acknowledged:]:
            received_at_stops.append(broker.router.received)
            acknowledged += len(packet_ids)
            await slow_service.send(b"".join(b"\x40\x02" + packet_id.to_bytes(2) for packet_id in packet_ids))
        await settle(broker, sender)
        acknowledgements = list_acknowledgements(sender.received)

        for data in invalid:
            await sender.send(data)
        await settle(broker, panel)

        arrivals_us = [read_arrival_us(message.properties) for message in journaled.messages if not message.retained]
        assert len(set(arrivals_us)) == len(arrivals_us)
        return {
            "acknowledgements": acknowledgements,
            "stops": received_at_stops,
            "panel": panel.received,
            "service": slow_service.received,
            "mapping": [(got.topic, got.payload, got.packet_id, got.retained) for got in journaled.messages],
            "journals": [describe_journal(folder / "journal" / f"{name}.journal") for name in ("plant", "wide")],
            "unread": sorted(entry["topic"] for entry in broker.unread_topics.list_entries(0)),
            "denials": broker.refusals.count,
            "counters": broker.counters(),
            "is_closed": sender.is_closing(),
        }


@pytest.mark.parametrize("sync_before_ack", [True, False])
@pytest.mark.parametrize("version", [4, 5])
def test_any_division_into_reads_gives_the_outcome_of_single_messages(tmp_path, seed, version, sync_before_ack):
    generator = random.Random(f"{seed} {version} {sync_before_ack}")
    for case in range(6):
        connect = encode_sender_connect(version, is_bridge=case % 3 == 0)
        packets = generate_packets(generator, version)
        valid = encode_message(b"plant/a", b"last", 0x02, 1, b"" if version == 5 else None)
        ending = [valid, encode_invalid_message(generator, version), valid]

        with mock.patch.object(ClientConnection, "handle_run", lambda _self, _data, position: position):
            expected = asyncio.run(observe(tmp_path / f"{case}", connect, packets, ending, sync_before_ack))
        assert expected["is_closed"]
        assert expected["mapping"][-1][:2] == ("plant/a", b"last")

        for division, reads in enumerate([packets, *(divide(generator, b"".join(packets)) for _ in range(2))]):
            folder = tmp_path / f"{case}-{division}"
            assert asyncio.run(observe(folder, connect, reads, [b"".join(ending)], sync_before_ack)) == expected
