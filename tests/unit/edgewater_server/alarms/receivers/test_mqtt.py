"""Messages for an MQTT broker that fails."""

import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from edgewater_server.alarms.receivers.failures import UnconfirmedError
from edgewater_server.alarms.receivers.notification import SENT, Outcome
from tests.support.services.receivers import load_receiver, message, send
from tests.support.wait import DEADLINE_S

CONNACK = b"\x20\x03\x00\x00\x00"


@pytest.mark.parametrize("is_reset", [False, True])
def test_published_message_without_an_acknowledgement_is_unconfirmed(tmp_path, is_reset):
    with socket.create_server(("127.0.0.1", 0)) as broker, ThreadPoolExecutor() as pool:
        broker.settimeout(DEADLINE_S)
        receiver = load_receiver(tmp_path, f'mqtt = "horn"\nserver = "mqtt://127.0.0.1:{broker.getsockname()[1]}"')
        delivery = pool.submit(send, receiver, message())
        with broker.accept()[0] as link:
            link.recv(4096)
            link.sendall(CONNACK)
            assert b"horn" in link.recv(4096)
            link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))

        with pytest.raises(UnconfirmedError):
            delivery.result()


def test_states_are_retained_and_a_refusal_does_not_stop_the_next_message(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as broker, ThreadPoolExecutor() as pool:
        broker.settimeout(DEADLINE_S)
        server = f"mqtt://127.0.0.1:{broker.getsockname()[1]}"
        receiver = load_receiver(tmp_path, f'mqtt = "horn"\nserver = "{server}"\ntext = "ON"\nover = "NO"')
        delivery = pool.submit(send, receiver, message(), message(event="try"), message(event="ended"))
        with broker.accept()[0] as link:
            link.settimeout(DEADLINE_S)
            link.recv(4096)
            link.sendall(CONNACK)

            assert link.recv(4096) == b"\x33\x0b\x00\x04horn\x00\x01\x00ON"
            link.sendall(b"\x40\x03\x00\x01\x87")
            assert link.recv(4096) == b"\x32\x0b\x00\x04horn\x00\x02\x00ON"
            link.sendall(b"\x40\x02\x00\x02")
            assert link.recv(4096) == b"\x33\x0b\x00\x04horn\x00\x03\x00NO"
            link.sendall(b"\x40\x03\x00\x03\x10")

            refusal = Outcome("the broker refuses the message: Not authorized", is_refusal=True)
            assert delivery.result() == [refusal, SENT, SENT]
