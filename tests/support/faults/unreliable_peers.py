"""Sensors that vanish, hang and return: one on a pty, and three behind a proxy on 127.0.0.1.

Each value is produced once, so a repeated row is an old value.
"""

import os
import random
import tty
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tests.support.faults.link_proxy import LinkProxy
from tests.support.ports import free_port
from tests.support.services.modbus_meters import Meters
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.opc_ua_server import OpcUaServer


class Peer(ABC):
    """The other end of a function's connection. It exists only within `plugged_in()`."""

    def __init__(self) -> None:
        self.values = [1000]

    def _next_value(self) -> int:
        self.values.append(self.values[-1] + 1)
        return self.values[-1]

    @abstractmethod
    def produce(self) -> None:
        """Offer a new value, and bring `values` up to date."""

    @abstractmethod
    def plugged_in(self) -> AbstractContextManager[object]: ...

    @abstractmethod
    def hanging(self) -> AbstractContextManager[object]: ...


class SerialPeer(Peer):
    """Each write ends within a line, so the port always opens, hangs and vanishes in the middle of a number."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.path = path

    def produce(self) -> None:
        value = self._next_value()
        with suppress(BlockingIOError):  # Nobody reads, and opening the port discards the buffer.
            os.write(self._sensor, f"{str(value)[2:]}\r\n{str(value + 1)[:2]}".encode())

    @contextmanager
    def plugged_in(self) -> Iterator[None]:
        self._sensor, port = os.openpty()
        tty.setraw(port)
        os.set_blocking(self._sensor, False)
        self.path.symlink_to(os.ttyname(port))
        try:
            yield
        finally:
            self.path.unlink()
            os.close(self._sensor)
            os.close(port)

    def hanging(self) -> AbstractContextManager[object]:
        return nullcontext()  # It is silent unless `produce()` is called.


class _NetworkPeer(Peer):
    def __init__(self, server_port: int) -> None:
        super().__init__()
        self.port = free_port()
        self._server_port = server_port

    def plugged_in(self) -> LinkProxy:
        self._link = LinkProxy("127.0.0.1", self.port, "127.0.0.1", self._server_port)
        return self._link

    @contextmanager
    def hanging(self) -> Iterator[None]:
        self._link.half_open(3600, 1.0, random.Random(0))
        yield
        self._link.end_half_open()


class MqttPeer(_NetworkPeer):
    """The broker also has an old retained value, which is not among `values`."""

    def __init__(self, broker_port: int, client: MqttClient) -> None:
        super().__init__(broker_port)
        self._client = client
        client.publish("freezer/temperature", b"-18", retain=True)

    def produce(self) -> None:
        self._client.publish("freezer/temperature", b"%d" % self._next_value())


class OpcUaPeer(_NetworkPeer):
    def __init__(self, server: OpcUaServer) -> None:
        super().__init__(int(server.url.rpartition(":")[2]))
        self._server = server
        server.add_variables({"Temperature": self.values[0]}, datetime.now(UTC) - timedelta(days=1))
        server.start()

    def produce(self) -> None:
        self._server.write({"Temperature": self._next_value()}, datetime.now(UTC))


class ModbusPeer(_NetworkPeer):
    def __init__(self, meters: Meters) -> None:
        super().__init__(meters.port)
        self._meters = meters

    def produce(self) -> None:
        self.values = list(range(self._meters.answers[1] + 1))  # The meter counts its answers.
