"""Connect kafka-python's clients, and explain why a server refuses them.

Limits: a server that is not listening is detected within 2 s (`reachability.py`), and one that does not respond within
BOOTSTRAP_TIMEOUT_MS. If there are several, the first one that is tried gets _FIRST_ATTEMPT_MS on top of that.
"""

import contextlib
import ssl
import time
from collections.abc import Callable
from typing import Any

from edgewater.errors import RetryError, StopError
from edgewater.system.network.listen_addresses import Address
from stream_jobs.kafka.connection import KafkaConnection

from .kafka_python import KafkaConnectionManager, KafkaNetClient, NetworkSelector, kafka_errors, translate_error
from .kafka_python_internals import close_socket, deliver_last_response
from .reachability import (
    UnreachableError,
    fetch_sasl_mechanisms,
    probe_advertised_nodes,
    probe_servers,
    server_uses_tls,
)

BOOTSTRAP_TIMEOUT_MS = 5_000
_FIRST_ATTEMPT_MS = 2_000
RECONNECT_BACKOFF_MAX_MS = 500
"""A restarted node is found within this time. By default, kafka-python would wait up to 30 s."""

_LOGIN_ERRORS = (
    kafka_errors.IllegalSaslStateError,
    kafka_errors.SaslAuthenticationFailedError,
    kafka_errors.UnsupportedSaslMechanismError,
)


class _NotifyingConnectionManager(KafkaConnectionManager):  # type: ignore[misc]
    """Calls a callback for each new connection before it is used. kafka-python itself reconnects silently.

    It also ends the bootstrap at a refused login, which kafka-python would repeat until its timeout.
    """

    def __init__(self, net: Any, on_connection: Callable[[], None], **configs: Any) -> None:
        self._on_connection = on_connection
        self._last: dict[Any, Any] = {}
        self._login_error: Exception | None = None
        self._first_attempt: tuple[Any, float] | None = None
        self.has_answered = False
        """Whether a server has completed the first exchange of a connection."""
        super().__init__(net, **configs)

    def get_connection(self, node_id: Any, *args: Any, **kwargs: Any) -> Any:
        if self._login_error is not None and not self.bootstrapped:
            raise self._login_error
        if not self.bootstrapped and len(self.cluster.bootstrap_brokers()) > 1 and kwargs.get("timeout_ms"):
            kwargs["timeout_ms"] = self._limit_attempt_ms(node_id, kwargs["timeout_ms"])
        connection = super().get_connection(node_id, *args, **kwargs)
        if connection is not self._last.get(node_id):
            self._last[node_id] = connection
            if connection.sasl_enabled:
                deliver_last_response(connection)
            connection.init_future.add_both(self._on_initialized)
            self._on_connection()
        return connection

    def _limit_attempt_ms(self, node_id: Any, timeout_ms: float) -> float:
        """Leave time for another server. kafka-python would spend it all on a random one, which may be lost."""
        if self._first_attempt is None:
            self._first_attempt = node_id, time.monotonic()
            return min(timeout_ms, _FIRST_ATTEMPT_MS)

        first_node_id, started_s = self._first_attempt
        if node_id == first_node_id and (time.monotonic() - started_s) * 1000 >= _FIRST_ATTEMPT_MS:
            raise kafka_errors.NodeNotReadyError(node_id)
        return timeout_ms

    def _on_initialized(self, result: object) -> None:
        self.has_answered |= not isinstance(result, Exception)
        if isinstance(result, _LOGIN_ERRORS):
            self._login_error = result

    def close_sockets(self) -> None:
        for connection in self._last.values():
            close_socket(connection)


class _ClosingNetClient(KafkaNetClient):  # type: ignore[misc]
    """A network client that leaves no socket open, even if it is closed in the middle of a request."""

    def __init__(self, net: Any, manager: _NotifyingConnectionManager, **configs: Any) -> None:
        super().__init__(net=net, manager=manager, **configs)
        self._close_sockets = manager.close_sockets

    def close(self, node_id: Any = None) -> None:
        super().close(node_id)
        if node_id is None:
            self._close_sockets()


def as_connection(connection: KafkaConnection | str) -> KafkaConnection:
    """Return `connection`. A string is the address of a Kafka without TLS and SASL."""
    return KafkaConnection(bootstrap_servers=connection) if isinstance(connection, str) else connection


def create_client(
    client_class: Callable[..., Any],
    connection: KafkaConnection | str,
    on_connection: Callable[[], None] = lambda: None,
    **configs: Any,
) -> Any:
    """Create and connect a kafka-python client. `on_connection` is called in its thread for each new connection.

    Raises:
        RetryError: The server is unreachable, or TLS failed.
        StopError: The server refuses the login, or a setting is invalid.
    """
    connection = as_connection(connection)
    context = connection.create_tls_context()
    configs |= _build_security_configs(connection, context)
    net_clients: list[Any] = []
    managers: list[_NotifyingConnectionManager] = []

    def create_net_client(**kwargs: Any) -> Any:
        net = NetworkSelector(**kwargs)
        managers.append(_NotifyingConnectionManager(net, on_connection, **kwargs))
        net_clients.append(_ClosingNetClient(net, managers[-1], **kwargs))
        return net_clients[-1]

    probe_servers(connection, context)
    timeout_ms = BOOTSTRAP_TIMEOUT_MS + (_FIRST_ATTEMPT_MS if "," in connection.bootstrap_servers else 0)
    try:
        client = client_class(kafka_client=create_net_client, bootstrap_timeout_ms=timeout_ms, **configs)
    except (kafka_errors.KafkaError, OSError) as error:
        # A client that cannot connect would leak its thread and sockets.
        for net_client in net_clients:
            net_client.close()
        has_answered = any(manager.has_answered for manager in managers)
        raise _explain_refusal(connection, context, error, has_answered=has_answered) from error
    try:
        nodes = [Address(node.host, node.port) for manager in managers for node in manager.cluster.brokers()]
        probe_advertised_nodes(connection, context, nodes)
    except RetryError:
        with contextlib.suppress(kafka_errors.KafkaError, OSError):
            client.close()
        raise
    return client


def _build_security_configs(connection: KafkaConnection, context: ssl.SSLContext | None) -> dict[str, Any]:
    configs = {
        "bootstrap_servers": connection.bootstrap_servers,
        "security_protocol": connection.protocol,
        "ssl_context": context,
    }
    if not connection.uses_sasl:
        return configs
    return configs | {
        "sasl_mechanism": connection.sasl_mechanism,
        "sasl_plain_username": connection.sasl_username,
        "sasl_plain_password": connection.read_password(),
    }


def _explain_refusal(
    connection: KafkaConnection, context: ssl.SSLContext | None, error: Exception, *, has_answered: bool
) -> RetryError | StopError:
    """Return the error for a server that accepts TCP connections, but with which the bootstrap failed."""
    server = f"{connection.service} at {connection.bootstrap_servers}"
    name = connection.name_setting
    if isinstance(error, kafka_errors.SaslAuthenticationFailedError):
        password = "sasl_password_file" if connection.sasl_password_file else "sasl_password"
        return StopError(
            f"{server} rejects the user name or password ({connection.sasl_mechanism}); check "
            f"{name('sasl_username')} and {name(password)}"
        )
    if isinstance(error, kafka_errors.IllegalSaslStateError):
        return StopError(f"{server} does not use SASL on this port; check the port, or remove {name('sasl_username')}")
    if isinstance(error, kafka_errors.UnsupportedSaslMechanismError):
        offered = " or ".join(fetch_sasl_mechanisms(connection, context)) or "one that it offers"
        return StopError(
            f"{server} does not offer the mechanism {connection.sasl_mechanism}; set {name('sasl_mechanism')} to "
            f"{offered}"
        )
    if has_answered and not connection.uses_sasl and (mechanisms := fetch_sasl_mechanisms(connection, context)):
        return StopError(
            f"{server} requires a SASL login ({', '.join(mechanisms)}); set {name('sasl_username')} and a password"
        )
    if not has_answered and context is None and server_uses_tls(connection):
        return UnreachableError(
            f"{server} requires TLS; set identity to the folder with a certificate, or turn TLS on with "
            f"{name('security_protocol')}"
        )
    return translate_error(error, f"connecting to {server}")
