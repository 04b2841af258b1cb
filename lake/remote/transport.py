"""Send one command to a console, and read the Arrow stream that it returns. Each command has its own connection.

Guarantees: the certificate is verified before the password is sent, and plain HTTP goes only to this machine. Redirects
are not followed, and proxy variables are not used. A result that was cut off raises an error.

Limits: connecting may take CONNECT_TIMEOUT_S, and the console may be silent for READ_TIMEOUT_S.
"""

import http.client
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from threading import Event

import pyarrow as pa

from edgewater.errors import EdgewaterError, RejectError, RetryError, StopError, quote_value
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.tls.handshake_errors import ServerRefusedError
from lake.query.deadline import QueryDeadline
from lake.query.engine import ResultStream
from lake.query.errors import QueryCancelledError
from lake.query.remote_messages import END_KEY, MEDIA_TYPE, NOTE_KEY, ROUTE, Command, decode_error, encode_request

from .address import CA_VARIABLE, PASSWORD_VARIABLE, USER_VARIABLE, ConsoleAddress

CONNECT_TIMEOUT_S = 15.0
READ_TIMEOUT_S = 120.0
_ERROR_BYTES_MAX = 1 << 20


@contextmanager
def send_command(
    address: ConsoleAddress, command: Command, batch_rows: int | None = None, cancel: Event | None = None
) -> Iterator[RemoteStream]:
    """Provide the command's result while the context is open. Leaving it early stops the query on the server.

    Raises:
        EdgewaterError: The console raised this error.
        RetryError: The console cannot be reached or is busy, or the connection was lost.
        StopError: The URL, the certificate or the password is wrong.
    """
    body = encode_request(command)
    headers = {"content-type": "application/json", "accept": MEDIA_TYPE}
    if address.authorization is not None:
        headers["authorization"] = address.authorization
    with ExitStack() as stack:
        connection = stack.enter_context(closing(_connect(address)))
        exchange = _Exchange(address, connection.sock, cancel)
        stack.enter_context(nullcontext() if cancel is None else QueryDeadline(exchange, None, cancel))
        with exchange.translate_errors():
            connection.request("POST", address.path + ROUTE, body, headers)
            response = stack.enter_context(connection.getresponse())
            if response.status != http.client.OK or response.getheader("content-type") != MEDIA_TYPE:
                raise _explain_response(address, response)
            reader = pa.ipc.open_stream(response)
        yield RemoteStream(exchange, reader, batch_rows)


class RemoteStream(ResultStream):
    """The result of a command as a stream of record batches. It can be iterated only once."""

    def __init__(self, exchange: _Exchange, reader: pa.ipc.RecordBatchStreamReader, batch_rows: int | None) -> None:
        super().__init__(reader.schema, self._take_batch)
        self._exchange = exchange
        self._reader = reader
        self._batch_rows = batch_rows
        self._batches = self._read_batches()

    def _take_batch(self) -> pa.RecordBatch | None:
        batch = next(self._batches, None)
        if batch is None and not self.is_exhausted:
            raise RetryError("the result is incomplete because of an earlier error; run the query again")
        return batch

    def _read_batches(self) -> Iterator[pa.RecordBatch]:
        while True:
            with self._exchange.translate_errors():
                batch, metadata = self._read_next()
            if metadata is not None and END_KEY in metadata:
                break
            if metadata is not None and NOTE_KEY in metadata:
                self.note = metadata[NOTE_KEY].decode(errors="replace")
            step = self._batch_rows or batch.num_rows or 1
            yield from (batch.slice(start, step) for start in range(0, batch.num_rows, step))
        if metadata[END_KEY]:
            raise decode_error(metadata[END_KEY]) or StopError("the query failed with an unknown kind of error")
        self.is_exhausted = True

    def _read_next(self) -> tuple[pa.RecordBatch, pa.KeyValueMetadata | None]:
        try:
            batch, metadata = self._reader.read_next_batch_with_custom_metadata()
        except StopIteration:
            raise ConnectionError("its end is missing") from None
        return batch, metadata


class _Exchange:
    """One request on its socket. Translates the network's and Arrow's errors into Edgewater's."""

    def __init__(self, address: ConsoleAddress, connection: socket.socket, cancel: Event | None) -> None:
        self._address = address
        self._socket = connection
        self._cancel = cancel

    def interrupt(self) -> None:
        """Wake the thread that is reading."""
        with suppress(OSError):  # The connection has ended already.
            # The method of SSLSocket would also switch TLS off for whatever is written next.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    @contextmanager
    def translate_errors(self) -> Iterator[None]:
        self._check_cancelled()
        try:
            yield
        except (OSError, http.client.HTTPException, pa.ArrowInvalid) as error:
            self._check_cancelled()
            hint = "" if self._address.tls else ", or use https:// if the console serves other machines"
            raise RetryError(
                f"the response from {self._address.url} was cut off ({error}); run the query again{hint}"
            ) from None

    def _check_cancelled(self) -> None:
        if self._cancel is not None and self._cancel.is_set():
            raise QueryCancelledError("the query was cancelled")


def _connect(address: ConsoleAddress) -> http.client.HTTPConnection:
    url = address.url
    host = address.host
    port = address.port
    connection = (
        http.client.HTTPConnection(host, port, timeout=CONNECT_TIMEOUT_S)
        if address.tls is None
        else http.client.HTTPSConnection(host, port, timeout=CONNECT_TIMEOUT_S, context=address.tls)
    )
    try:
        connection.connect()
        # The name `localhost` is looked up like any other.
        if address.tls is None and not is_loopback(peer := connection.sock.getpeername()[0]):
            raise StopError(f"{url} leads to {peer}, which would get the password unencrypted; use https://")
    except BaseException as error:
        connection.close()
        if isinstance(error, OSError):
            raise _explain_connect_error(url, error) from None
        raise
    connection.sock.settimeout(READ_TIMEOUT_S)
    return connection


def _explain_connect_error(url: str, error: OSError) -> EdgewaterError:
    if isinstance(error, ServerRefusedError):
        return StopError(f"{url} is not trusted: {error}")
    if isinstance(error, ssl.SSLCertVerificationError):
        return StopError(
            f"the certificate of {url} is not trusted: {error.verify_message.rstrip('.')}; use the address that the "
            f"console prints, and give a copy of the server's console/authorities.pem as ca=, --ca or {CA_VARIABLE}"
        )
    if isinstance(error, ssl.SSLError) and not isinstance(error, ssl.SSLEOFError):
        return StopError(
            f"{url} does not accept TLS ({error.reason}); check the port, and use http:// for a console that listens "
            "only on this machine"
        )
    return RetryError(
        f"cannot reach {url}: {error.strerror or error}; check the address and the port (8088 by default), and that "
        "the console is running"
    )


def _explain_response(address: ConsoleAddress, response: http.client.HTTPResponse) -> EdgewaterError:
    """Return the error for a response that is not an Arrow stream. It may come from a proxy or another server."""
    url = address.url
    status = response.status
    body = response.read(_ERROR_BYTES_MAX)
    if (error := decode_error(body)) is not None:
        return error
    if 300 <= status < 400:
        target = quote_value(response.getheader("location"))
        return StopError(f"{url} redirects to {target}, which is not followed; give the console's own address")
    if status == http.client.UNAUTHORIZED and address.authorization is None:
        return StopError(
            f"{url} requires a console user; give user= and password=, or set {USER_VARIABLE} and {PASSWORD_VARIABLE}"
        )
    if status == http.client.UNAUTHORIZED and response.getheader("www-authenticate"):
        return StopError(f"cannot sign in to {url}: the name or the password is wrong")
    if status == http.client.FORBIDDEN:
        return StopError(f"{url} refuses the request: {quote_value(body.decode(errors='replace').strip())}")
    if status == http.client.REQUEST_ENTITY_TOO_LARGE:
        return RejectError(f"the query and its parameters are too large for the proxy at {url}; send fewer values")
    if status == http.client.TOO_MANY_REQUESTS:
        return RetryError(f"{url} has had too many sign-ins or wrong passwords; try again in a minute")
    if status >= http.client.INTERNAL_SERVER_ERROR:
        return RetryError(f"{url} failed with HTTP status {status}; try again, or see the logs of the console")
    return StopError(
        f"{url} is not a console of Edgewater 0.2 or newer (HTTP status {status}); give the address of its first "
        "page, or s3://bucket/prefix for a lake in an object store"
    )
