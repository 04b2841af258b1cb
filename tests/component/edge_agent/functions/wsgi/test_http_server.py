"""Serving a WSGI app over real sockets: the HTTP protocol, the limits, and misbehaving clients."""

import contextlib
import importlib.util
import json
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from edge_agent.functions.wsgi import http_server
from edge_agent.functions.wsgi.http_ports import open_listening_socket
from edge_agent.functions.wsgi.http_server import WsgiService, check_app, make_app_file_predicate
from edgewater.errors import RejectError
from tests.support.processes import ROOT
from tests.support.services.http import HttpCaller, call
from tests.support.wait import DEADLINE_S, until

if TYPE_CHECKING:
    from wsgiref.types import StartResponse, WSGIEnvironment

BODY_BYTES_MAX = 4096


@contextlib.contextmanager
def served(
    app: Any, path: str = __file__, connections_max: int = 100, body_bytes_max: int = BODY_BYTES_MAX
) -> Iterator[tuple[WsgiService, int]]:
    """Serve the app on a free port."""
    listening = open_listening_socket("127.0.0.1", 0)
    service = WsgiService(
        app, listening, path=path, body_bytes_max=body_bytes_max, connections_max=connections_max,
        tell=lambda *_failure: None,
    )  # fmt: skip
    service.start()
    try:
        yield service, listening.getsockname()[1]
    finally:
        service.stop()
        service._server.close()
        service._thread.join(DEADLINE_S)
        service._server.task_dispatcher.shutdown(timeout=2)


@pytest.fixture
def hello() -> Iterator[int]:
    """Serve examples/hello_flask.py and provide its port."""
    path = ROOT / "examples" / "hello_flask.py"
    spec = importlib.util.spec_from_file_location("hello_flask", path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    with served(module.app, str(path)) as (_, port):
        yield port


def echo(environ: Any, start_response: Any) -> list[bytes]:
    """A WSGI app that returns the request's body."""
    body = environ["wsgi.input"].read()
    start_response("200 OK", [("Content-Type", "application/octet-stream")])
    return [body]


class TestTheExample:
    def test_example_app_serves_its_get_and_post_routes(self, hello: int) -> None:
        assert call(hello, "GET", "/").body == b"Hello, World!"
        assert call(hello, "POST", "/add", {"a": 1, "b": 2}).json == {"result": 3}

    @pytest.mark.parametrize("body", [b"{}", b'{"a": 1}', b'{"a": "x", "b": 2}', b"[1, 2]", b"null"])
    def test_unhandled_view_exception_gives_500_with_an_id(self, hello: int, body: bytes) -> None:
        answer = call(hello, "POST", "/add", body=body)
        assert (answer.status, answer.json) == (500, {"error": "internal error", "id": answer.json["id"]})

    @pytest.mark.parametrize(
        ("method", "path", "body", "kind", "status", "text"),
        [
            ("POST", "/add", b"{", "application/json", 400, b"<h1>Bad Request</h1>"),
            ("POST", "/add", b"a=1", "text/plain", 415, b"<h1>Unsupported Media Type</h1>"),
            ("GET", "/nothing", b"", "text/plain", 404, b"<h1>Not Found</h1>"),
            ("GET", "/add", b"", "text/plain", 405, b"<h1>Method Not Allowed</h1>"),
        ],
    )
    def test_flasks_own_error_pages_pass_unchanged(
        self, hello: int, method: str, path: str, body: bytes, kind: str, status: int, text: bytes
    ) -> None:
        answer = call(hello, method, path, body=body, Content_Type=kind, Accept="application/json")
        assert (answer.status, answer.headers["content-type"]) == (status, "text/html; charset=utf-8")
        assert text in answer.body
        assert set(answer.headers.get("allow", "").split(", ")) == ({"OPTIONS", "POST"} if status == 405 else {""})

    def test_head_has_no_body_and_options_lists_the_methods(self, hello: int) -> None:
        with HttpCaller(hello) as caller:
            assert caller.request("HEAD", "/").headers["content-length"] == "13"
            assert caller.request("HEAD", "/nothing").status == 404
            assert "POST" in caller.request("OPTIONS", "/add").headers["allow"]
            assert caller.request("GET", "/").body == b"Hello, World!"


class TestProtocol:
    def test_pipelined_requests_are_answered_in_order(self, hello: int) -> None:
        one = b"POST /add HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s"
        bodies = [json.dumps({"a": number, "b": number}).encode() for number in range(20)]
        with HttpCaller(hello) as caller:
            caller.send(b"".join(one % (len(body), body) for body in bodies))
            assert [caller.answer().json["result"] for _ in bodies] == [2 * number for number in range(20)]

    def test_chunked_body_is_reassembled_and_bad_framing_gives_400(self) -> None:
        head = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
        with served(echo) as (_, port):
            with HttpCaller(port) as caller:
                caller.send(head + b"4\r\nedge\r\n5\r\nwater\r\n0\r\n\r\n")
                assert caller.answer().body == b"edgewater"
                assert caller.request("GET", "/").status == 200
            with HttpCaller(port) as caller:
                caller.send(head + b"zz\r\nedge\r\n")
                assert caller.answer().status == 400

    def test_invalid_response_headers_give_a_json_500(self) -> None:

        def app(_environ: Any, start_response: Any) -> list[bytes]:
            start_response("200 OK", [("X-Count", 3)])
            return [b"never"]

        with served(app) as (service, port):
            answer = call(port, "GET", "/")
            assert (answer.status, answer.json["error"]) == (500, "internal error")
            assert (service.counts.requests, service.counts.errors_5xx) == (1, 1)

    def test_expect_header_gets_100_continue(self) -> None:
        """curl sends this header for bodies of 1 MB and more."""
        with served(echo) as (_, port), HttpCaller(port) as caller:
            caller.send(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n")
            assert caller.answer().status == 100
            caller.send(b"edge")
            assert caller.answer().body == b"edge"

    @pytest.mark.parametrize(
        "request_bytes",
        [
            b"nonsense\r\n\r\n",
            b"GET\r\n\r\n",
            b"GET / HTTP/9.9\r\nHost: x\r\nbad header\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost : x\r\n\r\n",
            b"GET / HTTP/1.1\nHost: x\r\n\r\n",
            b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n",
            b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1e9\r\n\r\n",
            b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nContent-Length: 4\r\n\r\nabcd",
            b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip\r\n\r\n",
            b"get / HTTP/1.1\r\nHost: x\r\n\r\n",
            b"GET / HTTP/1.1\r\n\r\n",
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n",
        ],
    )
    def test_malformed_request_gets_a_json_error_and_the_next_client_is_served(self, request_bytes: bytes) -> None:
        with served(echo) as (service, port):
            with HttpCaller(port) as caller:
                caller.send(request_bytes)
                answer = caller.answer()
                assert answer.status in (400, 501)
                assert list(answer.json) == ["error"]
                assert caller.closed()
            assert call(port, "GET", "/").status == 200
            assert (service.counts.errors_4xx, service.counts.errors_5xx, service.counts.requests) == (1, 0, 2)

    def test_client_that_speaks_http2_gets_505_and_the_app_does_not_count_as_failing(self) -> None:
        with served(echo) as (service, port), HttpCaller(port) as caller:
            caller.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            assert caller.answer().status == 505
            assert (service.counts.errors_4xx, service.counts.errors_5xx, service.counts.failing) == (1, 0, False)

    def test_clients_that_disconnect_mid_request_do_not_affect_the_server(self) -> None:
        whole = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\n01234"
        with served(echo) as (service, port):
            for size in range(0, len(whole), 7):
                with HttpCaller(port) as caller:
                    caller.send(whole[:size])
            until(lambda: not service._server.active_channels, what="all connections closed")
            assert call(port, "GET", "/").status == 200


class TestLimits:
    def test_body_at_the_limit_is_accepted_and_one_more_byte_gives_413(self) -> None:
        with served(echo) as (service, port):
            assert len(call(port, "POST", "/", body=bytes(BODY_BYTES_MAX)).body) == BODY_BYTES_MAX
            answer = call(port, "POST", "/", body=bytes(BODY_BYTES_MAX + 1))
            assert answer.status == 413
            assert answer.json == {"error": "the body exceeds http_body_bytes_max of 4096 bytes"}
            assert service.counts.errors_4xx == 1

    def test_chunked_body_over_the_limit_gives_413(self) -> None:
        with served(echo) as (_, port), HttpCaller(port) as caller:
            caller.send(b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2000\r\n" + bytes(0x2000))
            assert caller.answer().status == 413

    def test_chunk_header_that_is_too_long_is_not_blamed_on_the_body_limit(self) -> None:
        with served(echo, body_bytes_max=100_000) as (_, port), HttpCaller(port) as caller:
            caller.send(b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1;" + b"x" * 9000)
            answer = caller.answer()
            assert answer.status == 413
            assert "chunk size line" in answer.json["error"]

    def test_headers_over_the_limit_give_431(self) -> None:
        with served(echo) as (_, port):
            answer = call(port, "GET", "/", X_Long="x" * http_server.HEAD_BYTES_MAX)
            assert answer.status == 431
            assert "headers exceed" in answer.json["error"]

    def test_client_that_trickles_its_request_is_disconnected(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("edge_agent.functions.wsgi.http_server.REQUEST_TIMEOUT_S", 0.5)
        with served(echo) as (_, port), HttpCaller(port) as caller:
            caller.send(b"GET / HTTP/1.1\r\n")
            with contextlib.suppress(OSError):
                until(lambda: caller.send(b"X: y\r\n"), poll_s=0.05)
            assert caller.closed()

    def test_idle_connection_is_closed(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("edge_agent.functions.wsgi.http_server.IDLE_TIMEOUT_S", 0.2)
        with served(echo) as (_, port), HttpCaller(port) as caller:
            assert caller.request("GET", "/").status == 200
            assert caller.closed()

    def test_client_that_never_reads_frees_its_thread_after_the_idle_timeout(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("edge_agent.functions.wsgi.http_server.IDLE_TIMEOUT_S", 0.3)
        monkeypatch.setattr(http_server, "THREADS", 1)

        def endless(environ: Any, start_response: Any) -> Iterator[bytes]:
            start_response("200 OK", [])
            if environ["PATH_INFO"] == "/":
                return iter([b"short"])
            return iter(bytes(65_536) for _ in range(2000))

        with served(endless) as (_, port), HttpCaller(port) as rude:
            rude.send(b"GET /endless HTTP/1.1\r\nHost: x\r\n\r\n")
            assert call(port, "GET", "/").body == b"short"

    def test_connections_over_the_limit_wait_and_are_served_later(self) -> None:
        with served(echo, connections_max=10) as (_, port):
            callers = [HttpCaller(port) for _ in range(30)]
            for caller in callers:
                assert caller.request("GET", "/").status == 200
                caller.__exit__(None, None, None)

    def test_service_reports_a_failure_when_all_threads_hang(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(http_server, "STUCK_S", 0.2)
        go_on = threading.Event()

        def hanging(_environ: Any, start_response: Any) -> list[bytes]:
            go_on.wait(DEADLINE_S)
            start_response("200 OK", [])
            return [b""]

        with served(hanging) as (service, port):
            callers = [HttpCaller(port) for _ in range(http_server.THREADS)]
            for caller in callers:
                assert service.get_failure() == ""
                caller.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            until(lambda: "take longer" in service.get_failure())
            go_on.set()
            assert [caller.answer().status for caller in callers] == [200] * http_server.THREADS
            for caller in callers:
                caller.__exit__(None, None, None)
            assert service.get_failure() == ""

    def test_stop_lets_a_request_in_flight_finish(self) -> None:
        entered, go_on = threading.Event(), threading.Event()

        def slow(_environ: Any, start_response: Any) -> list[bytes]:
            entered.set()
            go_on.wait(DEADLINE_S)
            start_response("200 OK", [])
            return [b"done"]

        with served(slow) as (service, port), HttpCaller(port) as caller:
            caller.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            assert entered.wait(DEADLINE_S)
            stopping = threading.Thread(target=service.stop)
            stopping.start()
            go_on.set()
            stopping.join(DEADLINE_S)
            assert caller.answer().body == b"done"


class TestWhatIsAnApp:
    def test_check_app_accepts_functions_and_objects_that_take_two_arguments(self) -> None:
        assert check_app(echo, "x.py") is echo

        class App:
            def __call__(self, environ: Any, start_response: Any) -> list[bytes]:
                return echo(environ, start_response)

        app = App()
        assert check_app(app, "x.py") is app

    @pytest.mark.parametrize("app", [3, None, "app", dict, lambda: None, lambda one: one])
    def test_check_app_rejects_other_objects_with_the_filename(self, app: object) -> None:
        with pytest.raises(RejectError, match=r"x\.py"):
            check_app(app, "x.py")

    def test_check_app_identifies_asgi_apps_in_its_error(self) -> None:

        class Asgi:
            async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
                """Nothing."""

        with pytest.raises(RejectError, match="ASGI"):
            check_app(Asgi(), "x.py")

    def test_app_files_include_its_folder_but_not_site_packages(self, tmp_path: Path) -> None:
        own: Callable[[str], bool] = make_app_file_predicate(str(tmp_path / "app.py"))
        assert own(str(tmp_path / "app.py"))
        assert own(str(tmp_path / "parts" / "view.py"))
        assert not own(str(tmp_path / ".venv/lib/python3.11/site-packages/flask/app.py"))
        assert not own(json.__file__)

    def test_missing_waitress_error_names_the_extra_to_install(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setitem(sys.modules, "waitress.server", None)
        with open_listening_socket("127.0.0.1", 0) as listening, pytest.raises(RejectError, match=r"\.\[http\]"):
            WsgiService(echo, listening, path="x.py", body_bytes_max=1, connections_max=1, tell=lambda *_failure: None)


def test_app_may_have_type_hints_that_only_a_type_checker_imports():
    def app(environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
        return []

    def without_start_response(environ: WSGIEnvironment) -> list[bytes]:
        return []

    assert check_app(app, "hello.py") is app
    with pytest.raises(RejectError, match="is not a WSGI app"):
        check_app(without_start_response, "hello.py")
