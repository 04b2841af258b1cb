"""Accept PostgreSQL clients, sign them in as users of the console, and serve each in a thread of its own.

Guarantees: before a client has signed in, it can only cancel a query whose random key it knows. A session ends within
about a second once its user is removed or gets a new password, role or limit.

Limits: STARTING_MAX clients may be signing in, at most STARTING_PER_ADDRESS_MAX of them from one address, and each has
STARTUP_TIMEOUT_S to send its password, which then waits for up to SIGN_IN_WAIT_S to be checked. SESSIONS_MAX clients
may be signed in, and QUERIES_MAX queries run at a time. The lake's libraries are imported when the first client has
signed in.
"""

import contextlib
import logging
import secrets
import selectors
import socket
import ssl
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from types import TracebackType
from typing import TYPE_CHECKING, Self

from edgewater.errors import EdgewaterError, RejectError, RetryError
from edgewater.system.network.listen_addresses import enable_tcp_keepalive
from edgewater_server.console.users import ConsoleUser, ConsoleUsers

from .channel import CHECK_INTERVAL_S, Channel, DisconnectedError
from .errors import PostgresError, add_sqlstate
from .messages import encode_error
from .session_settings import Dialect, SessionSettings
from .startup import CancelRequest, SignInRequest, read_request

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

    from .connection import Connection

STARTING_MAX = 64
STARTING_PER_ADDRESS_MAX = 32
STARTUP_TIMEOUT_S = 10.0
SIGN_IN_WAIT_S = 30.0
SESSIONS_MAX = 100
QUERIES_MAX = 4
_SHUTDOWN_TIMEOUT_S = 2.0

log = logging.getLogger("edgewater.console")


@dataclass(slots=True, eq=False)
class _Client:
    """A connection. The last three fields are set once it has signed in."""

    channel: Channel
    address: str
    account: tuple[str, ConsoleUser] | None = None
    key: bytes = b""
    connection: Connection | None = None

    def cancel(self) -> None:
        if self.connection is not None:
            self.connection.cancel()


class PostgresServer:
    """Serves `listener` while its context is open.

    `sign_in` takes an address, a name and a password. It returns the user, or raises RejectError if they are wrong and
    RetryError if there were too many attempts. `users` must not be shared with other threads. A session starts in
    `timezone`, unless its client asks for another.
    """

    def __init__(
        self,
        listener: socket.socket,
        tls: ssl.SSLContext,
        users: ConsoleUsers,
        sign_in: Callable[[str, str, str], ConsoleUser],
        get_snapshot: Callable[[], InternalSnapshot],
        dialect: Dialect = Dialect.POSTGRESQL,
        timezone: str = "UTC",
    ) -> None:
        self._listener = listener
        self._tls = tls
        self._users = users
        self._sign_in = sign_in
        self._get_snapshot = get_snapshot
        self._dialect = dialect
        self._timezone = timezone
        self._slots = threading.BoundedSemaphore(QUERIES_MAX)
        self._clients: set[_Client] = set()
        self._lock = threading.Condition()
        """Guards `_clients` and `_users`, and is notified when a client leaves."""
        self._signing_in = threading.Lock()
        self._is_stopping = False
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._thread = threading.Thread(target=self._accept_clients, name="postgres-listener", daemon=True)

    def __enter__(self) -> Self:
        self._listener.setblocking(False)
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_stopping = True
        self._wake_writer.close()
        self._thread.join()
        self._wake_reader.close()
        with self._lock:
            for client in self._clients:
                client.channel.interrupt()
                client.cancel()
            self._lock.wait_for(lambda: not self._clients, _SHUTDOWN_TIMEOUT_S)

    def _accept_clients(self) -> None:
        with selectors.DefaultSelector() as selector:
            selector.register(self._listener, selectors.EVENT_READ)
            selector.register(self._wake_reader, selectors.EVENT_READ)
            while all(key.fileobj is self._listener for key, _ in selector.select(CHECK_INTERVAL_S)):
                self._cancel_queries_of_removed_users()
                try:
                    connection, address = self._listener.accept()
                    self._admit(connection, address[0])
                except BlockingIOError, ConnectionError:
                    continue
                except (OSError, RuntimeError) as error:  # There are too many open files or threads.
                    log.warning("cannot accept a PostgreSQL client: %s", error)
                    time.sleep(CHECK_INTERVAL_S)

    def _admit(self, connection: socket.socket, address: str) -> None:
        with self._lock, contextlib.ExitStack() as cleanup:
            cleanup.enter_context(connection)
            starting = [client.address for client in self._clients if client.account is None]
            if len(starting) >= STARTING_MAX or starting.count(address) >= STARTING_PER_ADDRESS_MAX:
                connection.setblocking(False)
                connection.send(encode_error("FATAL", PostgresError("53300", "too many clients are signing in")))
                return
            # Without this, a client whose machine has vanished would keep its session for ever.
            enable_tcp_keepalive(connection)
            client = _Client(Channel(connection, time.monotonic() + STARTUP_TIMEOUT_S), address)
            cleanup.callback(client.channel.close)
            threading.Thread(target=self._serve, args=(client,), name="postgres-client", daemon=True).start()
            self._clients.add(client)
            cleanup.pop_all()

    def _serve(self, client: _Client) -> None:
        try:
            try:
                request = read_request(client.channel, self._tls)
                if isinstance(request, CancelRequest):
                    self._cancel(request.key)
                else:
                    self._run_session(client, request)
            except EdgewaterError as error:
                client.channel.send(encode_error("FATAL", add_sqlstate(error)))
                client.channel.flush()
        except DisconnectedError as error:
            log.debug("the PostgreSQL client at %s left: %s", client.address, error)
        finally:
            with self._lock:
                self._clients.remove(client)
                client.channel.close()
                self._lock.notify_all()

    def _run_session(self, client: _Client, request: SignInRequest) -> None:
        user = self._verify(client.address, request)
        settings = SessionSettings(request.user, request.settings, self._dialect, self._timezone)
        with self._lock:
            if sum(other.account is not None for other in self._clients) >= SESSIONS_MAX:
                raise PostgresError("53300", f"sorry, too many clients already; the limit is {SESSIONS_MAX}")
            # Some drivers take the first half, PostgreSQL's process id, for a positive number.
            client.account = (request.user, user)
            client.key = secrets.randbits(63).to_bytes(8)

        from .connection import Connection
        from .session import Session

        session = Session(settings, self._get_snapshot, self._slots)
        client.connection = Connection(client.channel, session, lambda: self._check_user(client))
        client.connection.serve(client.key)

    def _verify(self, address: str, request: SignInRequest) -> ConsoleUser:
        # Clients queue here, so that a connection pool cannot fill the console's short queue of sign-ins.
        if not self._signing_in.acquire(timeout=SIGN_IN_WAIT_S):
            raise PostgresError("53300", "too many clients are signing in; try again in a moment")
        try:
            if self._is_stopping:  # Checking the whole queue could take longer than the console keeps running.
                raise DisconnectedError("the server is stopping")
            return self._sign_in(address, request.user, request.password)
        except RetryError as error:
            raise PostgresError("28000", str(error)) from None
        except RejectError as error:
            raise PostgresError("28P01", f"password authentication failed: {error}") from None
        finally:
            self._signing_in.release()

    def _check_user(self, client: _Client) -> None:
        with self._lock:
            if self._is_signed_out(client):
                raise PostgresError("57P01", "terminating connection because its user was removed or changed")

    def _is_signed_out(self, client: _Client) -> bool:
        return client.account is not None and self._users.get_current().get(client.account[0]) != client.account[1]

    def _cancel_queries_of_removed_users(self) -> None:
        with self._lock:
            for client in filter(self._is_signed_out, self._clients):
                client.cancel()

    def _cancel(self, key: bytes) -> None:
        with self._lock:
            for client in self._clients:
                if secrets.compare_digest(client.key, key):
                    client.cancel()
