"""The WSGI error middleware: which responses pass through, what an exception becomes, and what is logged."""

import io
import json
import logging
from collections.abc import Iterable, Iterator
from typing import Any, ClassVar

import pytest
from flask import Flask, abort

from edge_agent.functions.wsgi.http_errors import JsonErrorMiddleware, RequestCounters

HTML = [("Content-Type", "text/html; charset=utf-8")]


class Caller:
    """Calls an app through the middleware, as a WSGI server would."""

    def __init__(self, app: Any) -> None:
        self.counts = RequestCounters()
        self.told: list[tuple[str, str, BaseException]] = []
        self.app = JsonErrorMiddleware(
            app, own=lambda file: file == __file__, counts=self.counts, tell=lambda *one: self.told.append(one)
        )
        self.closed = False

    def get(self, method: str = "GET", **environ: Any) -> tuple[int, dict[str, str], bytes]:
        """Return the status, headers and body of a request."""
        started: list[tuple[str, list[tuple[str, str]]]] = []

        def start_response(status: str, headers: list[tuple[str, str]], _exc_info: Any = None) -> Any:
            started.append((status, headers))

        found: Iterable[bytes] = self.app(
            {"REQUEST_METHOD": method, "PATH_INFO": "/x", "wsgi.input": io.BytesIO(), **environ}, start_response
        )
        body = b"".join(found)
        (status, headers) = started[0]
        assert len(started) == 1
        return int(status[:3]), {name.lower(): value for name, value in headers}, body


def answering(status: str, headers: list[tuple[str, str]], *chunks: bytes) -> Any:
    """Return an app with a fixed response."""

    def app(_environ: Any, start_response: Any) -> list[bytes]:
        start_response(status, headers)
        return list(chunks)

    return app


def failing(_environ: Any, _start_response: Any) -> list[bytes]:
    """A WSGI app that always raises."""
    raise RuntimeError("no sensor")


def test_successful_response_passes_unchanged_and_a_list_stays_a_list() -> None:
    """The server can compute Content-Length only for a list."""
    caller = Caller(answering("200 OK", HTML, b"<p>", b"hello"))
    assert caller.get() == (200, {"content-type": HTML[0][1]}, b"<p>hello")
    found = caller.app({"REQUEST_METHOD": "GET"}, lambda *_: None)
    assert found == [b"<p>", b"hello"]
    assert (caller.counts.requests, caller.counts.errors_4xx, caller.counts.running) == (2, 0, {})


@pytest.mark.parametrize(
    ("status", "kind", "chunks"),
    [
        ("422 Unprocessable", "application/json", (b'{"why": ', b'"b"}')),
        ("404 NOT FOUND", "text/html", (b"<title>404 Not Found</title><p>No such &lt;thing&gt;.</p>",)),
        ("400 Bad", "text/plain", (b"a is missing",)),
        ("500 Oh", "text/html", (b"<title>500 Internal Server Error</title>", b"x" * 100_000)),
        ("403 FORBIDDEN", "text/html", ()),
    ],
)
def test_error_response_from_the_app_passes_unchanged(status: str, kind: str, chunks: tuple[bytes, ...]) -> None:
    headers = [("Content-Type", kind), ("Allow", "GET")]
    expected = (int(status[:3]), {"content-type": kind, "allow": "GET"}, b"".join(chunks))
    caller = Caller(answering(status, headers, *chunks))
    assert caller.get() == expected
    assert Caller(lambda *one: iter(answering(status, headers, *chunks)(*one))).get() == expected
    assert (caller.counts.errors_4xx, caller.counts.errors_5xx) == (int(status[0] == "4"), int(status[0] == "5"))


def test_exception_gives_500_with_an_id_that_appears_in_the_log(caplog: pytest.LogCaptureFixture) -> None:

    def app(_environ: Any, _start_response: Any) -> list[bytes]:
        raise RuntimeError("secret")

    caller = Caller(app)
    status, _, body = caller.get()
    assert status == 500
    assert b"secret" not in body
    assert json.loads(body)["id"] in caplog.text
    assert repr(caller.told[0][2]) == "RuntimeError('secret')"
    assert (caller.counts.errors_5xx, len(caller.told)) == (1, 1)
    assert __file__ in caller.told[0][1]


def test_repeated_exceptions_log_one_line_each(caplog: pytest.LogCaptureFixture) -> None:
    caller = Caller(failing)
    with caplog.at_level(logging.ERROR):
        for _ in range(50):
            assert caller.get()[0] == 500
    assert len(caplog.records) == 50
    assert "Traceback" not in caplog.text


def test_exception_before_the_first_byte_gives_500() -> None:

    def app(_environ: Any, start_response: Any) -> Iterator[bytes]:
        start_response("200 OK", [])
        raise RuntimeError
        yield b""

    assert Caller(app).get()[0] == 500


def test_exception_after_the_first_byte_propagates_to_the_server() -> None:

    def app(_environ: Any, start_response: Any) -> Iterator[bytes]:
        start_response("200 OK", [])
        yield b"begun"
        raise RuntimeError("late")

    caller = Caller(app)
    with pytest.raises(RuntimeError):
        caller.get()
    assert caller.told[0][0].endswith(")")
    assert caller.counts.running == {}


def test_app_that_violates_the_wsgi_protocol_gives_500() -> None:
    assert Caller(lambda _environ, _start_response: [b"x"]).get()[0] == 500
    assert Caller(lambda _environ, _start_response: []).get()[0] == 500
    assert Caller(lambda _environ, _start_response: None).get()[0] == 500


def test_bytes_from_the_write_callable_precede_the_body() -> None:

    def app(_environ: Any, start_response: Any) -> list[bytes]:
        start_response("200 OK", [])(b"one ")
        return [b"two"]

    assert Caller(app).get()[2] == b"one two"


def test_response_iterable_is_closed_once_even_after_a_failure() -> None:
    closed = []

    class Answer:
        def __iter__(self) -> Iterator[bytes]:
            yield b"x"

        def close(self) -> None:
            closed.append(1)

    def app(_environ: Any, start_response: Any) -> Any:
        start_response("200 OK", [])
        return Answer()

    Caller(app).get()
    assert closed == [1]


def test_newline_in_the_path_cannot_forge_a_log_line(caplog: pytest.LogCaptureFixture) -> None:
    Caller(failing).get(PATH_INFO="/x\nERROR forged")
    assert "\nERROR forged" not in caplog.text


class TestFlask:
    ENVIRON: ClassVar = {"SERVER_NAME": "x", "SERVER_PORT": "80", "wsgi.url_scheme": "http"}

    @pytest.fixture
    def app(self) -> Flask:
        """An app whose only view fails."""
        app = Flask("failing_view")
        app.add_url_rule("/x", view_func=failing_view)
        return app

    @pytest.mark.parametrize("debug", [False, True])
    def test_view_exception_replaces_flasks_page_with_json_and_is_reported_once(
        self, app: Flask, caplog: pytest.LogCaptureFixture, debug: bool
    ) -> None:
        app.debug = debug
        app.after_request(lambda response: (response.headers.add("X-Own", "1"), response)[1])
        caller = Caller(app)
        status, headers, body = caller.get(**self.ENVIRON)
        assert (status, headers["content-type"], headers.get("x-own")) == (
            500,
            "application/json",
            None if debug else "1",
        )
        assert int(headers["content-length"]) == len(body)
        document = json.loads(body)
        assert document == {"error": "internal error", "id": document["id"]}
        assert f"(id {document['id']})" in caplog.text
        assert (len(caller.told), len(caplog.records)) == (1, 1)
        status, headers, body = caller.get("HEAD", **self.ENVIRON)
        assert (status, headers["content-type"], body) == (500, "application/json", b"")

    @pytest.mark.parametrize("answer", [({"mine": True}, 503), ("<title>500 Internal Server Error</title>Sorry", 500)])
    def test_response_from_the_apps_error_handler_passes_and_the_error_is_reported_once(
        self, app: Flask, caplog: pytest.LogCaptureFixture, answer: tuple[Any, int]
    ) -> None:
        app.register_error_handler(500, lambda _error: answer)
        caller = Caller(app)
        status, _, body = caller.get(**self.ENVIRON)
        assert (status, json.loads(body) if status == 503 else body.decode()) == answer[::-1]
        assert (len(caller.told), len(caplog.records)) == (1, 1)

    def test_abort_500_keeps_flasks_page(self, app: Flask) -> None:
        app.add_url_rule("/abort", view_func=lambda: abort(500))
        status, headers, body = Caller(app).get(**self.ENVIRON, PATH_INFO="/abort")
        assert (status, headers["content-type"]) == (500, "text/html; charset=utf-8")
        assert b"<h1>Internal Server Error</h1>" in body


def failing_view() -> str:
    """A Flask view that always raises."""
    raise RuntimeError("inside")
