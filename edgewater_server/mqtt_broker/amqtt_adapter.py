"""Give public names to the parts of amqtt that the embedded broker replaces.

amqtt's plugins can watch and reject clients and messages, but cannot change how sessions are kept or messages are
delivered. This is the only module that uses amqtt's private names. tests/repository/test_private_names.py fails if one
of them moves.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from typing import Any

from amqtt.broker import Broker
from amqtt.errors import AMQTTError, BrokerError, MQTTError
from amqtt.mqtt.protocol.broker_handler import BrokerProtocolHandler

__all__ = ["AMQTTError", "AmqttBroker", "AmqttHandler", "BrokerError", "MQTTError"]


class _Subscriptions(dict[str, list[tuple[Any, int]]]):
    """The subscriptions by topic filter, in a dict that looks empty when iterated or printed.

    For each new client, amqtt iterates over all subscriptions to send it retained messages, and formats them for an
    unused log. With 10,000 devices, that would take all of its time. Skipping it is safe, because sessions are clean
    and a new client has no subscriptions.
    """

    def __iter__(self) -> Iterator[str]:
        return iter(())

    def __repr__(self) -> str:
        return f"{len(self)} filters"


class AmqttBroker(Broker, ABC):
    """amqtt's broker, with sessions and delivery left to a subclass. `binds` has each listener's `host:port`."""

    def __init__(self, binds: Mapping[str, str]) -> None:
        listeners = {name: {"type": "tcp", "bind": bind} for name, bind in binds.items()}
        super().__init__({"listeners": listeners, "plugins": {}})
        self._subscriptions = _Subscriptions()  # The public property has no setter.

    def get_listener(self, name: str) -> Any:
        """Return a started listener, whose `instance` is its asyncio server."""
        return self._servers[name]  # amqtt neither tells the port that it has bound nor lets a server be replaced.

    async def read_connect(self, reader: Any, writer: Any) -> Any:
        """Read a client's CONNECT packet, and return a new session for it."""
        _, session = await BrokerProtocolHandler.init_from_connect(reader, writer, self.plugins_manager)
        return session

    @abstractmethod
    async def open_listener(self, name: str) -> asyncio.Server | None:
        """Return a started server for this listener, or None if amqtt should open a plain TCP port."""

    @abstractmethod
    async def open_session(self, reader: Any, writer: Any) -> tuple[AmqttHandler, Any]:
        """Authenticate a new client, and return its handler and session. Raise MQTTError to reject it."""

    @abstractmethod
    async def on_disconnected(self, session: Any, handler: Any) -> None:
        """Clean up after a connection has ended and its will has been published."""

    @abstractmethod
    async def monitor_sessions(self) -> None:
        """Check the sessions periodically, until cancelled."""

    @abstractmethod
    def remove_subscription(self, topic_filter: str, session: Any) -> int:
        """Unsubscribe a session from one filter, and return the number of subscriptions removed."""

    @abstractmethod
    def remove_all_subscriptions(self, session: Any) -> None:
        """Unsubscribe a session from all its filters."""

    @abstractmethod
    async def route_message(self, session: Any, topic: Any, data: Any, qos: int | None) -> None:
        """Deliver a will or a QoS 2 message."""

    @abstractmethod
    def send_retained_messages(self, subscription: tuple[str, int], session: Any) -> None:
        """Send the retained messages that match a new subscription."""

    async def _create_server_instance(self, listener_name: str, *where: Any) -> Any:
        # amqtt's TLS listener cannot require client certificates, reload them or report a failed handshake.
        return await self.open_listener(listener_name) or await super()._create_server_instance(listener_name, *where)

    async def _initialize_client_session(self, reader: Any, writer: Any, *_: Any) -> tuple[AmqttHandler, Any]:
        # amqtt would use its own handler, wait forever for CONNECT, and keep an older client with the same id.
        return await self.open_session(reader, writer)

    async def _authenticate(self, *_: Any) -> bool:
        # `open_session` has already done this. Without a plugin, amqtt would reject every client.
        return True

    async def _handle_disconnect(self, client_session: Any, handler: Any, disconnect_waiter: Any) -> None:
        # amqtt's event for a disconnect does not say which of a client's connections has ended.
        await super()._handle_disconnect(client_session, handler, disconnect_waiter)
        await self.on_disconnected(client_session, handler)

    async def _session_monitor(self) -> None:
        # amqtt's monitor can remove a client that has just reconnected.
        await self.monitor_sessions()

    def _del_subscription(self, a_filter: str, session: Any) -> int:
        # amqtt compares client ids, which would unsubscribe a reconnected client.
        return self.remove_subscription(a_filter, session)

    async def _del_all_subscriptions(self, session: Any) -> None:
        # amqtt would search the filters of all clients.
        self.remove_all_subscriptions(session)

    async def _broadcast_message(self, session: Any, topic: Any, data: Any, force_qos: int | None = None) -> None:
        # amqtt's queue has no limit, and it starts a task for each message and subscriber.
        await self.route_message(session, topic, data, force_qos)

    async def _publish_retained_messages_for_subscription(self, subscription: tuple[str, int], session: Any) -> None:
        # amqtt would bypass the subscriber's queue and the ACL. This must not wait: amqtt is iterating over filters.
        self.send_retained_messages(subscription, session)


class AmqttHandler(BrokerProtocolHandler, ABC):
    """amqtt's handler of one client, with reading left to a subclass.

    At most `requests_max` SUBSCRIBE packets wait for the broker, and as many UNSUBSCRIBE packets.
    """

    def __init__(self, plugins_manager: Any, requests_max: int) -> None:
        super().__init__(plugins_manager)
        # amqtt's queues have no limit.
        self._pending_subscriptions: asyncio.Queue[Any] = asyncio.Queue(requests_max)
        self._pending_unsubscriptions: asyncio.Queue[Any] = asyncio.Queue(requests_max)

    @abstractmethod
    async def read_packets(self) -> None:
        """Read and handle packets until the connection ends. Return normally even if cancelled."""

    async def _reader_loop(self) -> None:
        # amqtt's loop has no limit on a packet's size, and starts a task for each packet. `start` and `stop` wait for
        # the two events.
        self._reader_ready.set()
        await self.read_packets()
        self._reader_stopped.set()
        await self.stop()
