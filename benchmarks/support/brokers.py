"""Configure MQTT brokers that run outside `edgewater up` and drop nothing of a burst."""

from contextlib import ExitStack
from pathlib import Path

from tests.support.data.certificates import Authority
from tests.support.ports import free_port
from tests.support.required import mosquitto_binary
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.servers import EmbeddedMqtt

from .publisher import Listener

# Mosquitto never makes a publisher wait, so its queue must hold a whole burst. Telegraf acknowledges messages only when
# it flushes, so a small window would slow it.
_LIMITS = {
    "in_flight_max": 10_000,
    "queue_messages_max": 10_000_000,
    "queue_bytes_max": 2 << 30,
    "memory_bytes_max": 4 << 30,
}


def create_broker(folder: Path) -> EmbeddedMqtt | Mosquitto:
    """Return Mosquitto, or the embedded broker if that is missing. It is not started yet."""
    if mosquitto_binary():
        return Mosquitto(folder / "mosquitto", **_LIMITS)
    return EmbeddedMqtt(folder / "run")


def start_mosquitto(folder: Path, cleanup: ExitStack, *, tls: bool = False) -> tuple[Mosquitto, Listener]:
    """Run Mosquitto until `cleanup` closes. Return it, and the devices' listener, which with `tls` is a second one."""
    if not mosquitto_binary():
        raise SystemExit("the comparison with Telegraf needs Mosquitto (apt-get install mosquitto)")
    if not tls:
        broker = cleanup.enter_context(Mosquitto(folder / "mosquitto", **_LIMITS))
        return broker, Listener(broker.port)

    identity = Authority().identity(folder / "identity", "service:mqtt")
    listener = Listener(free_port(), identity / "authorities.pem")
    lines = f"listener {listener.port} 127.0.0.1\ncertfile {identity}/certificate.pem\nkeyfile {identity}/key.pem\n"
    return cleanup.enter_context(Mosquitto(folder / "mosquitto", lines=lines, **_LIMITS)), listener
