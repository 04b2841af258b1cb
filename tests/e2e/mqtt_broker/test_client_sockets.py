"""Clients that make a new connection each time must not leave their sockets to the garbage collector."""

import gc
import queue

import psutil
import pytest

from edge_agent.file_import.device_senders import DeviceSenderPool
from edge_agent.settings import AgentSettings
from edge_agent.uplink.mqtt_connection import Connected, Disconnected, UplinkConnection
from edgewater.system.clock import SystemClock
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.receivers.notification import SENT
from tests.support.data.spooled import batch
from tests.support.services.receivers import message, send
from tests.support.wait import DEADLINE_S, until


def connect_as_agent(url):
    events = queue.Queue()
    connection = UplinkConnection(url, client_id="pump", topic="acks", deliver=events.put, queued_bytes_max=1000)
    connection.start()
    assert isinstance(events.get(timeout=DEADLINE_S), Connected)

    connection.close(DEADLINE_S)
    assert isinstance(events.get(timeout=DEADLINE_S), Disconnected)


def connect_as_receiver(url):
    assert send(Receiver("lamp", "mqtt", ("lamp",), server=url), message()) == [SENT]


@pytest.mark.parametrize("connect", [connect_as_agent, connect_as_receiver])
def test_ended_connection_leaves_no_open_file(connect, embedded_mqtt, request):
    gc.disable()
    request.addfinalizer(gc.enable)
    open_files = psutil.Process().num_fds()

    for _ in range(3):
        connect(embedded_mqtt.url)

    assert psutil.Process().num_fds() <= open_files


def test_closed_senders_of_an_import_leave_no_open_file(embedded_mqtt, tmp_path, request):
    """paho cannot wait on a descriptor above 1023, so these leaks would stop an import after a few hundred devices."""
    gc.disable()
    request.addfinalizer(gc.enable)
    pool = DeviceSenderPool(tmp_path, AgentSettings(mqtt=embedded_mqtt.url), DEADLINE_S, SystemClock(), is_live=False)
    request.addfinalizer(pool.close_all)
    open_files = psutil.Process().num_fds()

    senders = [pool.open(f"pump-{number}") for number in range(3)]
    for sender in senders:
        sender.submit([batch()], {})
    until(lambda: all(sender.sender.status.connected_url for sender in senders))
    pool.close_all()

    assert psutil.Process().num_fds() <= open_files
