"""The remote lake's client against a scripted server on loopback: cut-off results, foreign responses and passwords."""

import base64
import io
import socket
import threading
import traceback
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater.cli.main import main
from edgewater.errors import EdgewaterError, RejectError, RetryError, StopError
from edgewater_server.console.sql.arrow_commands import encode_stream
from lake.query.remote_messages import MEDIA_TYPE, Open
from lake.remote import transport
from lake.remote.address import parse_address
from lake.remote.transport import send_command

WORDS = "plum-kettle-north"
TABLE = pa.concat_tables([pa.table({"n": [1, 2]}), pa.table({"n": [3]})])
CHUNKS = list(encode_stream(TABLE.to_reader()))
OK = f"HTTP/1.1 200 OK\r\ncontent-type: {MEDIA_TYPE}\r\n".encode()
END_OF_STREAM_BYTES = 8


class ScriptedHandler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.server.requests.append((self.path, self.headers["authorization"]))
        self.wfile.write(self.server.response)

    do_GET = do_POST  # noqa: N815 - the name is the base class's convention


@pytest.fixture
def server() -> Iterator[HTTPServer]:
    """Provide a server that records its `requests`, and sends the bytes `response` to each."""
    with HTTPServer(("127.0.0.1", 0), ScriptedHandler) as scripted:
        scripted.requests, scripted.response = [], OK + b"\r\n" + b"".join(CHUNKS)
        scripted.url = f"http://127.0.0.1:{scripted.server_port}"
        thread = threading.Thread(target=scripted.serve_forever, args=(0.005,))
        thread.start()
        yield scripted
        scripted.shutdown()
        thread.join()


@pytest.fixture
def no_network(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail the test before any name is looked up or any connection is opened."""
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: pytest.fail("the client tried to connect"))


def fetch(url: str) -> pa.Table:
    with send_command(parse_address(url, "anna", WORDS, None, {}), Open()) as result:
        return pa.Table.from_batches(result, result.schema)


def assert_password_is_hidden(error: BaseException) -> None:
    chain = [*traceback.format_exception(error), repr(error), repr(error.__context__)]
    assert not [line for line in chain if WORDS in line or base64.b64encode(f"anna:{WORDS}".encode()).decode() in line]


def test_request_goes_below_the_urls_path_with_basic_authentication(server: HTTPServer) -> None:
    assert fetch(f"{server.url}/edgewater/") == TABLE
    assert server.requests == [("/edgewater/api/arrow", "Basic YW5uYTpwbHVtLWtldHRsZS1ub3J0aA==")]


def test_stream_that_stops_between_batches_fools_arrow_but_not_the_client(server: HTTPServer) -> None:
    assert pa.ipc.open_stream(io.BytesIO(CHUNKS[0])).read_all().num_rows == 2
    server.response = OK + b"\r\n" + CHUNKS[0]
    with send_command(parse_address(server.url, None, None, None, {}), Open()) as result:
        with pytest.raises(RetryError, match=r"was cut off \(its end is missing\)"):
            list(result)
        with pytest.raises(RetryError, match="incomplete"):
            list(result)


@pytest.mark.parametrize("step", [37, pytest.param(1, marks=pytest.mark.extended)])
@pytest.mark.parametrize("framing", ["close", "length", "chunks"])
def test_response_that_is_cut_off_anywhere_raises(server: HTTPServer, framing: str, step: int) -> None:
    body = b"".join(CHUNKS)
    whole = {
        "close": OK + b"\r\n" + body,
        "length": OK + b"content-length: %d\r\n\r\n" % len(body) + body,
        "chunks": OK + b"transfer-encoding: chunked\r\n\r\n" + b"".join(b"%x\r\n%s\r\n" % (len(c), c) for c in CHUNKS),
    }[framing]
    server.response = whole
    assert fetch(server.url) == TABLE
    for size in [0, *range(len(OK), len(whole.removesuffix(b"\r\n")) - END_OF_STREAM_BYTES, step)]:
        server.response = whole[:size]
        with pytest.raises(RetryError, match="was cut off"):
            fetch(server.url)


def test_silent_server_gives_an_error_that_can_be_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "READ_TIMEOUT_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(RetryError, match="timed out"):
        fetch(f"http://127.0.0.1:{silent.getsockname()[1]}")


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_redirect_is_not_followed(server: HTTPServer, status: int) -> None:
    server.response = f"HTTP/1.1 {status} Moved\r\nlocation: {server.url}/other\r\n\r\n".encode()
    with pytest.raises(StopError, match=r"redirects to '.*/other', which is not followed"):
        fetch(server.url)
    assert len(server.requests) == 1


def test_proxy_variables_are_not_used(server: HTTPServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", server.url)
    monkeypatch.setenv("no_proxy", "")
    fetch(server.url)
    assert server.requests[0][0] == "/api/arrow"  # A proxy would get the complete URL.


@pytest.mark.parametrize(
    ("response", "kind", "message"),
    [
        ("200 OK\r\ncontent-type: text/html\r\n\r\n<html>", StopError, "is not a console"),
        ('401 Unauthorized\r\n\r\n{"error": "sign in first"}', StopError, "not a console of Edgewater 0.2 or newer"),
        ("401 Unauthorized\r\nwww-authenticate: Basic\r\n\r\n", StopError, "the password is wrong"),
        ("403 Forbidden\r\n\r\nset [console] url\n", StopError, r"refuses the request: 'set \[console\] url'"),
        ("404 Not Found\r\n\r\n", StopError, "or s3://bucket/prefix"),
        ("413 Too Large\r\n\r\n", RejectError, "too large for the proxy"),
        ("429 Too Many\r\n\r\n", RetryError, "in a minute"),
        ("502 Bad Gateway\r\n\r\n<html>", RetryError, "HTTP status 502"),
        ('400 Bad\r\n\r\n{"error": "something new", "kind": "NewError"}', StopError, "something new"),
    ],
)
def test_other_response_is_explained_without_the_password(
    server: HTTPServer, response: str, kind: type[EdgewaterError], message: str
) -> None:
    server.response = f"HTTP/1.1 {response}".encode()
    with pytest.raises(kind, match=message) as raised:
        fetch(server.url)
    assert_password_is_hidden(raised.value)


@pytest.mark.parametrize(
    "host", ["server.invalid", "192.0.2.1", "localhost.invalid", "127.0.0.1.invalid", "[2001:db8::1]"]
)
def test_plain_http_to_another_machine_is_refused_before_connecting(no_network: None, host: str) -> None:
    with pytest.raises(StopError, match="to another machine unencrypted; use https://"):
        lake.open(f"HTTP://{host}:8088", user="anna", password=WORDS)


def test_local_name_that_leads_elsewhere_gets_no_request(server: HTTPServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket.socket, "getpeername", lambda _: ("192.0.2.1", 80))
    with pytest.raises(StopError, match=r"leads to 192\.0\.2\.1"):
        fetch(server.url)
    assert server.requests == []


@pytest.mark.parametrize(
    "rest",
    ["anna:{}@server.invalid", "anna:1/{}@server.invalid", "anna:{}", "server.invalid/?password={}", "{}:99999", ""],
)
def test_url_with_a_password_is_refused_and_not_printed(
    no_network: None, rest: str, capsys: pytest.CaptureFixture
) -> None:
    url = "https://" + rest.format(WORDS)
    with pytest.raises(StopError, match="give the user and the password separately") as raised:
        lake.open(url)
    assert_password_is_hidden(raised.value)
    assert [main([*command, "--dir", url]) for command in (["query", "SELECT 1"], ["lake", "tables"])] == [1, 1]
    printed = "".join(capsys.readouterr())
    assert WORDS not in printed
    assert "only `edgewater query` and edgewater.open() read through a console" in printed


def test_arguments_take_precedence_over_variables_and_the_address_hides_both() -> None:
    variables = {"EDGEWATER_USER": "ben", "EDGEWATER_PASSWORD": "other"}
    assert parse_address("http://[::1]:80", None, None, None, variables).authorization == "Basic YmVuOm90aGVy"
    address = parse_address("http://localhost", "anna", WORDS, None, variables)
    assert base64.b64decode(address.authorization.split()[1]).decode() == f"anna:{WORDS}"
    assert address.authorization.split()[1] not in repr(address)


def test_query_command_asks_for_the_password_on_a_terminal(server: HTTPServer, monkeypatch: pytest.MonkeyPatch) -> None:
    server.response = b"HTTP/1.1 404 Not Found\r\n\r\n"
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("getpass.getpass", {"password for ben: ": "other"}.get)
    assert main(["query", "SELECT 1", "--dir", server.url, "--user", "ben"]) == 1
    assert server.requests == [("/api/arrow", "Basic YmVuOm90aGVy")]


@pytest.mark.parametrize(
    ("location", "keywords", "message"),
    [
        ("http://localhost", {"user": "anna"}, "a user but no password"),
        ("http://localhost", {"password": WORDS}, "a password but no user"),
        ("http://localhost", {"create": True}, "cannot be created through a console"),
        ("https://localhost", {"ca": "missing.pem"}, "missing.pem: No such file"),
        ("https://localhost", {"ca": Path(__file__)}, "it has no certificate"),
        ("server:8088", {"user": "anna", "password": WORDS}, "only for a console"),
    ],
)
def test_arguments_that_do_not_fit_are_refused(no_network: None, location: str, keywords: dict, message: str) -> None:
    with pytest.raises(StopError, match=message):
        lake.open(location, **keywords)
