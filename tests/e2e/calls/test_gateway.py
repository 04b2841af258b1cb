"""Test HTTP calls through the gateway to real agents, under `edgewater up` and with mutual TLS."""

import contextlib
import http.client
import json
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from edgewater.protocol.call_messages import BODY_BYTES_MAX
from edgewater.status.status_file import read_status
from edgewater.tls.identity import client_context
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from tests.support.data.certificates import Authority
from tests.support.fakes.called_fleet import gateway, port_of
from tests.support.forked import run
from tests.support.processes import ROOT, Product, edgewater
from tests.support.required import requires
from tests.support.services.browser import Browser
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

ECHO = """
from flask import Flask, request
app = Flask(__name__)

@app.post("/<path:rest>")
def echo(rest):
    seen = ascii([rest, request.script_root, request.headers["Edgewater-Caller"], dict(request.cookies)])
    return request.get_data() * int(request.args["times"]), 418, {"X-Seen": seen, "Edgewater-Outcome": "refused"}
"""
VALVE = """
import os, pathlib, time
from edgewater import on_topic

@on_topic("valve/set")
def valve(message):
    mark = pathlib.Path(__file__).with_name(message.payload.decode())
    mark.touch()
    while mark.name == "hold" and mark.exists():
        time.sleep(0.01)
    if mark.name == "die":
        os._exit(1)
    if mark.name == "raise":
        raise ValueError("no way to https://anna:hunter2@plc/?token=hunter3")
    return {"open": 40.5}
"""


def ask(port, path, body=None, headers=None, identity=None):
    """Send a request and return the status, headers and body of the response."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)
    if identity:
        connection = http.client.HTTPSConnection(
            "127.0.0.1", port, timeout=DEADLINE_S, context=client_context(identity)
        )
    with contextlib.closing(connection):
        connection.request("GET" if body is None else "POST", path, body, headers or {})
        answer = connection.getresponse()
        return answer.status, answer.headers, answer.read()


@pytest.fixture(scope="module")
def up(tmp_path_factory):
    """Start a stack with three function files. `port` is the gateway's port, and `do` runs a command on the stack."""
    folder = tmp_path_factory.mktemp("calls")
    files = {"calculator.py": (ROOT / "examples/hello_flask.py").read_text(), "echo.py": ECHO, "valve.py": VALVE}
    for name, text in {**files, "e.toml": "gateway.port = 0"}.items():
        (folder / name).write_text(text)
    options = "--mqtt-port", "0", "--http-port", "0", "--device", "boiler-7", "--config", folder / "e.toml"
    stack = RunningStack(folder / "data", *(folder / name for name in files), *options).start()
    try:
        stack.part = lambda name: read_status(stack.directory / "run", name) or {}
        until(lambda: stack.part("gateway").get("ready"), what="the gateway")
        stack.port = int(stack.part("gateway")["url"].rpartition(":")[2])
        stack.do = lambda *words: run(edgewater(*words, "--dir", stack.directory), cwd=folder)
        yield stack
    finally:
        stack.interrupt()


def test_gateway_passes_flask_responses_through_unchanged_on_every_route(up) -> None:
    assert up.do("devices", "set", "boiler-7", "site=Süd 1", "--new").returncode == 0
    assert up.do("devices", "set", "other", "site=north", "--new").returncode == 0
    for way in ("", "/d/boiler-7", "/site/S%C3%BCd%201"):
        assert ask(up.port, f"{way}/f/calculator/")[::2] == (200, b"Hello, World!")
        added = ask(up.port, f"{way}/f/calculator/add", '{"a":1,"b":2}', {"Content-Type": "application/json"})
        assert json.loads(added[2]) == {"result": 3}
    assert ask(up.port, "/site/north/f/calculator/", headers={"Edgewater-Timeout": "1"})[0] == 503
    assert ask(up.port, "/f/calculator/add")[0] == 405
    body = bytes(range(256)) * (BODY_BYTES_MAX // 256)
    sent = {"Edgewater-Caller": "x", "Edgewater_Caller": "x", "Cookie": "edgewater-8088=secret; a=b"}
    status, headers, answer = ask(up.port, "/f/echo/k%C3%BChl?times=1", body, sent)
    assert (status, answer == body, headers.get_all("Edgewater-Outcome")) == (418, True, ["done"])
    assert headers["X-Seen"] == ascii(["kühl", "/f/echo", "@local", {"a": "b"}])
    assert ask(up.port, "/f/echo/a?times=2", body)[0] == 502
    assert ask(up.port, "/f/echo/a?times=1", body + b"x")[0] == 413


@pytest.mark.parametrize(
    ("path", "headers", "status", "words"),
    [
        ("/", {}, 404, "call /f/NAME/"),
        ("/f/a%23", {}, 400, "is not allowed"),
        ("/d/%2B/f/valve", {}, 400, "is not allowed"),
        ("/d/gw1~meter-7/f/valve", {}, 400, "it names a child of the gateway gw1"),
        ("/f/nothing", {"Edgewater-Timeout": "0.3"}, 503, "no device that serves nothing"),
        ("/d/away/f/valve", {"Edgewater-Timeout": "0.3"}, 503, "away did not respond"),
        ("/d/boiler-7/f/nothing", {}, 503, "it serves calculator, echo"),
        ("/runs/boiler-7/nothing", {}, 503, "it serves calculator, echo"),
        ("/runs/%2B/valve", {}, 400, "is not allowed"),
        ("/site/moon/f/valve", {}, 404, "no device belongs to site"),
        ("/f/valve", {"Edgewater-Timeout": "nan"}, 400, "timeout_s of 10"),
        ("/f/valve", {"Sec-Fetch-Site": "cross-site"}, 403, "web pages"),
        ("/f/valve", {"Host": "elsewhere.example"}, 403, "only accepts requests for 127.0.0.1 and localhost"),
    ],
)
def test_gateway_refuses_a_call_with_its_reason_and_sets_retry_after_on_503(up, path, headers, status, words) -> None:
    got, head, body = ask(up.port, path, headers=headers)
    assert (got, head["Edgewater-Outcome"], "Retry-After" in head) == (status, "refused", status == 503)
    assert words in json.loads(body)["error"]


@pytest.mark.extended
def test_expired_call_is_not_run_and_a_crashed_call_has_an_unknown_outcome(up) -> None:
    folder = up.directory.parent
    with ThreadPoolExecutor() as pool:
        held = pool.submit(ask, up.port, "/f/valve", "hold")
        until((folder / "hold").exists, what="the first call")
        late = ask(up.port, "/f/valve", "late", {"Edgewater-Timeout": "3"})
        (folder / "hold").unlink()
    assert (held.result()[0], late[0], late[1]["Edgewater-Outcome"]) == (200, 504, "too-late")
    status, headers, _ = ask(up.port, "/f/valve", "die")
    assert (status, headers["Edgewater-Outcome"], (folder / "late").exists()) == (502, "unknown", False)
    until(lambda: ask(up.port, "/f/valve", "again")[0] == 200, what="the next process")


def test_trace_follows_the_callers_trace_id_from_the_request_to_the_row(up) -> None:
    trace = "4bf92f3577b34da6a3ce929d0e0e4736"
    _, headers, body = ask(up.port, "/f/valve", "x", {"traceparent": f"00-{trace}-00f067aa0ba902b7-01"})
    assert (headers["Edgewater-Id"], json.loads(body)[0]["value"]) == (trace, 40.5)
    until(lambda: "value=40.5" in up.do("trace", trace).stdout, what="the row")
    assert [line.split()[0] for line in up.do("trace", trace).stdout.splitlines()] == ["call", "device", "log", "lake"]
    assert up.do("trace", "1" * 32).returncode == 1


def test_followed_logs_repeat_no_line_and_logs_and_support_bundle_hide_secrets(up, tmp_path) -> None:
    with Product(tmp_path, "logs", edgewater("logs", "boiler-7", "-f", "--dir", up.directory)) as following:
        until(lambda: "function valve" in following.tail(), what="the lines so far")
        assert ask(up.port, "/f/valve", "raise")[0] == 500
        until(lambda: "no way to" in following.tail(), what="the new line")
        assert following.tail().count("function echo of") == 1
    assert up.do("devices", "support", "boiler-7").returncode == 0
    bundle = (up.directory.parent / "boiler-7-support.json").read_text()
    assert json.loads(bundle)["status"]["device"] == "boiler-7"
    assert "no way to" in bundle
    assert "hunter" not in bundle + following.tail()


@pytest.mark.extended
def test_console_lists_calls_with_their_device_and_escapes_the_path(up, tmp_path) -> None:
    requires("chromium")
    ask(up.port, "/f/calculator/%3Cb%3Ebold", headers={"Edgewater-Alarm": "7 end %3Ci%3Efrost"})
    with Browser(tmp_path) as browser:
        for width in (1440, 390):
            browser.open(f"http://127.0.0.1:{up.part('console')['port']}/calls.html", width=width, height=900)
            row = "document.querySelector('#list tbody tr')?.textContent"
            browser.until(f"/<b>bold.*Alarm 7 .<i>frost. ended.*boiler-7/.test({row})")
            assert browser.value("document.documentElement.scrollWidth") <= width
            assert browser.errors == []


def test_gateway_applies_call_rules_and_revocations_and_agent_reloads_only_the_changed_file(tmp_path) -> None:
    requires("mosquitto")
    authority, one, other = Authority(), tmp_path / "one.py", tmp_path / "other.py"
    own = {
        name: authority.identity(tmp_path / name, f"service:{name}") for name in ("mqtt", "gateway", "shop", "guest")
    }
    code = "import os\nfrom edgewater import every\n@every(3600)\ndef {}():\n    return {}\n"
    one.write_text(code.format("one", 1))
    other.write_text(code.format("other", "os.getpid()"))
    (tmp_path / "acl").write_text(AccessControlList(build_rules()).render_acl_file())
    with contextlib.ExitStack() as stack:
        broker = stack.enter_context(
            Mosquitto(tmp_path / "m", identity=str(own["mqtt"]), acl_file=str(tmp_path / "acl"))
        )
        allowed = '[[calls]]\nfunction = "*"\ncallers = "service:shop"\n'
        port = port_of(stack.enter_context(gateway(tmp_path, broker.url, allowed, "--identity", own["gateway"])))
        command = edgewater("agent", "run", one, other, "--mqtt", broker.url, "--dir", tmp_path / "spool")
        command += ["--identity", authority.identity(tmp_path / "pump", "pump")]
        agent = stack.enter_context(Product(tmp_path, "agent", command))

        def value(name, who=own["shop"]):
            try:
                status, _, body = ask(port, f"/d/pump/f/{name}", identity=who)
            except OSError:
                return "no connection"
            return json.loads(body)[0]["value"] if status == 200 else status

        until(lambda: value("one") == 1 and value("other") != 503, what="the agent")
        stays = value("other")
        for version in (2, 1):
            one.write_text(code.format("one", version))
            agent.signal(signal.SIGUSR1)
            until(lambda version=version: value("one") == version, what="that version")
        assert value("other") == stays
        assert value("one", own["guest"]) == value("@logs") == 403
        assert value("one", Authority().identity(tmp_path / "x", "service:shop", trusts=authority)) == "no connection"
        (tmp_path / "rules.toml").write_text(allowed.replace("shop", "*"))
        until(lambda: value("one", own["guest"]) == 1, what="the saved rule")
        authority.revoke(own["gateway"], own["guest"])
        assert (value("one", own["guest"]), value("one")) == ("no connection", 1)
