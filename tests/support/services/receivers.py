"""Local web and mail servers for alarm receivers, and helpers that deliver messages to them."""

import email
import email.policy
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
from aiosmtpd.controller import Controller

from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.definition.message_fields import FIELDS
from edgewater_server.alarms.delivery.trial import send_trial
from edgewater_server.alarms.receivers import deliver
from edgewater_server.alarms.receivers.destinations import Destination
from edgewater_server.alarms.receivers.kept_connection import KeptConnection
from edgewater_server.alarms.receivers.notification import Notification, Outcome
from edgewater_server.alarms.receivers.row_batch import RowBatch
from tests.support.data.certificates import Authority
from tests.support.ports import free_port
from tests.support.wait import DEADLINE_S


def load_receiver(folder: Path, text: str) -> Receiver:
    """Write `edgewater.toml` with `text` as the body of `[to.me]`, and return that receiver."""
    file = folder / "edgewater.toml"
    file.write_text(f'[[alarms]]\nname = "silent"\nsilent = "10m"\nto = "me"\n[to.me]\n{text}\n', "utf-8")
    return AlarmConfig(file).receivers["me"]


def message(**fields: str) -> Notification:
    """Return a message about an alarm."""
    fields = dict.fromkeys(FIELDS, "") | {"event": "raised", "device": "boiler", "text": "too hot"} | fields
    return Notification(f"1-{fields['event']}", Destination("me", ""), datetime.now(UTC), fields)


def send(receiver: Receiver, *messages: Notification) -> list[Outcome]:
    """Deliver the messages, and return their outcomes."""
    return list(deliver(receiver, messages))


def make_batch(rows: pa.Table) -> RowBatch:
    """Return a batch with `rows` of the table `made`."""
    ids = pa.chunked_array([[f"id-{number}" for number in range(rows.num_rows)]])
    return RowBatch("made", ids, rows, KeptConnection(), is_last=True)


def list_answers(batch: RowBatch) -> dict[int, str]:
    """Return the answers of a batch's finished rows, by position."""
    return dict(sorted((position, answer) for positions, answer in batch.answers for position in positions))


def export(folder: Path, text: str, rows: pa.Table) -> list[str]:
    """Send `rows` as one batch to the receiver that `text` describes, and return their answers."""
    receiver = load_receiver(folder, text)
    batch = make_batch(rows)
    with closing(batch.connection):
        while batch.pending:
            send(receiver, Notification("rows", Destination("me", ""), datetime.now(UTC), {}, rows=batch))
    return list(list_answers(batch).values())


def trial(folder: Path, text: str) -> str:
    """Return why a test message does not reach the receiver that `text` describes, or "" if it does."""
    [(_, failure)] = send_trial(load_receiver(folder, text))
    return failure


def server_tls(folder: Path, authority: Authority | None = None) -> ssl.SSLContext:
    """Return a server's context. Clients can verify it with `folder`/server/authorities.pem."""
    identity = (authority or Authority()).identity(folder / "server", "server")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(identity / "certificate.pem", identity / "key.pem")
    return context


class Request(NamedTuple):
    """A request that a WebServer has received."""

    path: str
    headers: Message
    body: bytes
    client_port: int


class WebServer(ThreadingHTTPServer):
    """Records requests. It responds with each status and headers in `responses`, and then with 200.

    A status of None stands for an answer that does not come until the client has given up.
    """

    requests: list[Request]
    responses: list[tuple[int | None, dict[str, str]]]

    @property
    def address(self) -> str:
        """The address as `host:port`."""
        return f"127.0.0.1:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    server: WebServer
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(Request(self.path, self.headers, body, self.client_address[1]))
        status, headers = self.server.responses.pop(0) if self.server.responses else (200, {})
        if status is None:
            self.rfile.read()
            return

        self.send_response_only(status)
        for name, value in {**headers, "Content-Length": "0"}.items():
            self.send_header(name, value)
        self.end_headers()

    do_CONNECT = do_POST  # noqa: N815 - as http.server calls it


@contextmanager
def web_server(tls: ssl.SSLContext | None = None) -> Iterator[WebServer]:
    """Run a web server on a free port."""
    with WebServer(("127.0.0.1", 0), _Handler) as server:
        server.requests, server.responses = [], []
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


class Mailbox:
    """Records mails. It responds to a recipient as `refused` says, and to the content with `response`."""

    def __init__(self) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        self.mails: list[Any] = []
        self.recipients: list[str] = []
        self.refused: dict[str, str] = {}
        self.response = "250 OK"

    async def handle_RCPT(self, _server: Any, _session: Any, envelope: Any, address: str, _options: Any) -> str:  # noqa: N802 - as aiosmtpd calls it
        """Accept or refuse a recipient."""
        if address not in self.refused:
            envelope.rcpt_tos.append(address)
        return self.refused.get(address, "250 OK")

    async def handle_DATA(self, _server: Any, _session: Any, envelope: Any) -> str:  # noqa: N802 - as aiosmtpd calls it
        """Accept or refuse a mail."""
        if self.response.startswith("2"):
            self.mails.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
            self.recipients += envelope.rcpt_tos
        return self.response


@contextmanager
def mail_server(**options: Any) -> Iterator[Mailbox]:
    """Run aiosmtpd on a free port, with these options."""
    box = Mailbox()
    port = int(box.address.partition(":")[2])
    server = Controller(box, "127.0.0.1", port, ready_timeout=DEADLINE_S, server_hostname="test", **options)
    server.start()
    try:
        yield box
    finally:
        server.stop()
