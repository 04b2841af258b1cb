"""Messages for an MQTT broker that fails."""

import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from edgewater.cli.main import main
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
        delivery = pool.submit(send, receiver, message(), message(), message(event="ended"))
        with broker.accept()[0] as link:
            link.settimeout(DEADLINE_S)
            link.recv(4096)
            link.sendall(CONNACK)

            assert link.recv(4096) == b"\x33\x0b\x00\x04horn\x00\x01\x00ON"
            link.sendall(b"\x40\x03\x00\x01\x87")
            assert link.recv(4096) == b"\x33\x0b\x00\x04horn\x00\x02\x00ON"
            link.sendall(b"\x40\x02\x00\x02")
            assert link.recv(4096) == b"\x33\x0b\x00\x04horn\x00\x03\x00NO"
            link.sendall(b"\x40\x03\x00\x03\x10")

            refusal = Outcome("the broker refuses the message: Not authorized", is_refusal=True)
            assert delivery.result() == [refusal, SENT, SENT]


@pytest.mark.parametrize(
    ("connack", "code", "output"),
    [(CONNACK, 0, "connected to me\nnothing was sent"), (b"\x20\x03\x00\x87\x00", 1, "Not authorized")],
    ids=["accepted", "refused"],
)
def test_alarms_try_only_connects_to_a_receiver_that_switches(tmp_path, capsys, connack, code, output):
    def record_packets(broker):
        with broker.accept()[0] as link:
            link.settimeout(DEADLINE_S)
            link.recv(4096)
            link.sendall(connack)
            return link.recv(4096)

    with socket.create_server(("127.0.0.1", 0)) as broker, ThreadPoolExecutor() as pool:
        broker.settimeout(DEADLINE_S)
        server = f"mqtt://127.0.0.1:{broker.getsockname()[1]}"
        load_receiver(tmp_path, f'mqtt = "plug"\nserver = "{server}"\ntext = "ON"\nover = "OFF"')
        packets = pool.submit(record_packets, broker)
        assert main(["alarms", "try", "me", "--config", str(tmp_path / "edgewater.toml")]) == code
        assert b"plug" not in packets.result()
    assert output in "".join(capsys.readouterr())
