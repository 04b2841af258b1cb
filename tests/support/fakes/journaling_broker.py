"""An embedded broker with journals as under `up`, in the test's event loop, and its clients without a network."""

import contextlib

from edgewater_server.brokers.mqtt_broker import mapping_sessions
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList
from edgewater_server.brokers.mqtt_broker.broker import EmbeddedBroker
from edgewater_server.brokers.mqtt_broker.journal import decode_message
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from edgewater_server.stack.mapped_topics import MappedTopics
from stream_jobs.ingest.mappings.stack_journal import JournalAccess
from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_subscribe


def mapping(name="plant", topic="plant/#"):
    return f'[[mappings]]\nname = "{name}"\ntopic = "{topic}"\ndevice = "pump"\n'


def save(folder, text):
    (folder / "saved").write_text(text)
    (folder / "saved").replace(folder / "edgewater.toml")


def create_broker(folder, text, port=0, **settings):
    save(folder, text)
    topics = MappedTopics(folder / "edgewater.toml")
    source = mapping_sessions.SessionSource(JournalAccess(folder / "journal", "key"), topics.poll)
    return EmbeddedBroker(MqttSettings(port=port, **settings), AccessControlList(()), source, folder)


@contextlib.asynccontextmanager
async def run_broker(folder, text, port=0, **settings):
    broker = create_broker(folder, text, port, **settings)
    await broker.start()
    try:
        yield broker
    finally:
        await broker.shutdown()


async def tick(broker):
    broker.mappings.tick()
    await broker.mappings.wait_until_idle()


def publish(broker, *topics, qos=1, retain=False):
    for topic in topics:
        broker.router.publish(Message(topic, b"1", qos, retain))


def list_journals(broker):
    return {
        name: [decode_message(record).topic for record in session.journal.records]
        for name, session in broker.mappings.sessions.items()
    }


async def connect_mapping(broker, topic="plant/#", key="key"):
    client = FakeSocket(broker)
    await client.send(encode_connect("edgewater-mapping-plant", login=("plant", key)))
    await client.send(encode_subscribe(topic))
    return client


async def subscribe(broker, topic_filter, client_id="panel", credentials=None, receive_maximum=0):
    client = FakeSocket(broker, credentials)
    await client.send(encode_connect(client_id, receive_maximum=receive_maximum) + encode_subscribe(topic_filter))
    return client
