"""Test HTTP mappings with real clients and a real log."""

import base64
import gzip
import json
import logging
import os
import signal
import socket
import ssl
import subprocess
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import influxdb
import influxdb_client
import pytest
from influxdb_client.client.write_api import SYNCHRONOUS
from influxdb_client.rest import ApiException
from urllib3 import Retry

from edgewater.cli.main import main
from stream_jobs.ingest.mappings.decoding.partial_letters import decode_partial_payload
from stream_jobs.ingest.mappings.http_source import app, protocol, server
from tests.support.required import requires
from tests.support.services.http import HttpCaller
from tests.support.services.http_mappings import TOKENS, read_log, serve_http_mappings
from tests.support.wait import DEADLINE_S, until

AT_S = 1_767_319_445
AT_US = AT_S * 10**6
TOKEN = TOKENS["influx"]


@pytest.fixture
def serve(embedded_log, tmp_path):
    with ExitStack() as stack:
        servers = embedded_log.bootstrap_servers
        yield lambda **options: stack.enter_context(serve_http_mappings(tmp_path, servers, **options))


def make_lines(host, count):
    return "\n".join(f"cpu,host={host} idle={number} {AT_S + number}" for number in range(count))


def expect_rows(host, count):
    return Counter((host, AT_US + number * 10**6, "cpu.idle", number) for number in range(count))


def format_head(path, size, *, token=TOKEN):
    return f"POST {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Token {token}\r\nContent-Length: {size}\r\n\r\n".encode()


@contextmanager
def frozen(log):
    """Stop the log's process, so that it accepts appends but answers none."""
    os.kill(log.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(log.pid, signal.SIGCONT)


def test_clients_of_influxdb_1_and_2_write_with_only_the_address_and_token_changed(serve, embedded_log):
    mappings = serve()
    expected = Counter()
    with closing(influxdb.InfluxDBClient("127.0.0.1", mappings.port, "any", TOKEN, "db", gzip=True)) as client:
        assert client.ping()
        client.create_database("plant a")
        client.create_retention_policy("week", "7d", 1)
        assert [database["name"] for database in client.get_list_database()] == ["db", "influx", "plant a"]
        assert [policy["name"] for policy in client.get_list_retention_policies()] == ["autogen"]
        assert client.request("ping", params={"verbose": "true"}).json()["version"] == client.ping()
        for precision, time in (("h", AT_S // 3600), ("s", AT_S), ("u", AT_US)):
            point = {"measurement": "m", "tags": {"host": "v1"}, "time": time, "fields": {precision: 'a "b"'}}
            client.write_points([point], time_precision=precision)
            expected["v1", time * {"h": 3600 * 10**6, "s": 10**6, "u": 1}[precision], f"m.{precision}", 'a "b"'] = 1
        with pytest.raises(influxdb.exceptions.InfluxDBClientError, match="only accepts writes"):
            client.query("SELECT * FROM m")
    with influxdb_client.InfluxDBClient(mappings.url, TOKEN, org="any", enable_gzip=True) as client:
        assert client.ping()
        assert influxdb_client.HealthService(client.api_client).get_health().status == "pass"
        assert client.ready().status == "ready"
        writer = client.write_api(SYNCHRONOUS)
        writer.write("bucket", record=make_lines("v2", 5000), write_precision="s")
        writer.write("bucket", record=influxdb_client.Point("m").tag("host", "v2").field("on", True).time(AT_US * 1000))
        with pytest.raises(ApiException, match="partial write: line 1, precision ns: 'bad'") as error:
            writer.write("bucket", record="bad")
        assert error.value.status == 400
    expected += expect_rows("v2", 5000) + Counter([("v2", AT_US, "m.on", 1)])
    assert read_log(embedded_log.bootstrap_servers)[0] == expected


def test_webhooks_use_presets_and_have_the_path_as_their_topic(serve, embedded_log):
    mappings = serve()
    ids = {"end_device_ids": {"device_id": "well-3", "application_ids": {"application_id": "farm"}}}
    uplink = {"f_port": 1, "decoded_payload": {"level": 2.5}, "rx_metadata": [{"rssi": -90}, {"rssi": -70}]}
    event = ids | {"received_at": "2026-01-02T02:04:05.000000123Z", "uplink_message": uplink}
    assert mappings.post("lorawan", "/uplink", json.dumps(event).encode()).status == 204
    assert mappings.post("lorawan", "/join", json.dumps(ids | {"join_accept": {}}).encode()).status == 204
    assert mappings.post("hook", "/hooks/pump%2D7?x=1", b'{"at":%d,"flow":3}' % AT_S).status == 204
    broken = mappings.post("hook", "/hooks/pump-7", b'{"flow":')
    assert (broken.status, "neither JSON" in broken.json["message"]) == (400, True)
    rows, letters = read_log(embedded_log.bootstrap_servers)
    assert rows == Counter(
        [("well-3", AT_US, "level", 2.5), ("well-3", AT_US, "rssi", -70), ("pump-7", AT_US, "flow", 3)]
    ) + Counter([("pump-7", AT_US, "x", 1)])
    assert [(letter.topic, letter.payload) for letter in letters] == [("hooks/pump-7", b'{"flow":')]


def test_value_that_is_left_out_of_a_request_is_a_dead_letter_and_no_error(serve, embedded_log):
    mappings = serve()
    message = b'{"at":%d,"flow":3,"odd":1e999}' % AT_S
    line = b'cpu,host=a idle=0,note="%s" %d' % (b"x" * 70_000, AT_S)
    assert mappings.post("hook", "/hooks/pump", message).status == 204
    assert mappings.post("influx", "/write?precision=s", line).status == 204
    rows, letters = read_log(embedded_log.bootstrap_servers)
    assert rows == expect_rows("a", 1) + Counter([("pump", AT_US, "flow", 3)])
    assert {decode_partial_payload(letter.payload) for letter in letters} == {
        (frozenset({"0:odd"}), message),
        (frozenset({"0:fields.note"}), line),
    }


def test_bad_lines_are_named_and_cost_no_good_ones(serve, embedded_log):
    mappings = serve()
    bad = [b'cpu,host=a note="open', b"cpu idle=1", b"cpu,host=\xff idle=1", b"cpu,host=a idle=1 2"]
    good = make_lines("a", 3000).encode().split(b"\n")
    body = b"\n".join([bad[0], *good[:2000], *bad[1:], *good[2000:], b'cpu,host=a note="x" %d' % AT_S])
    # Some clients retry a partial write. The lines without a timestamp are then new.
    for kept in (bad, bad + bad[:3]):
        answer = mappings.post("influx", "/write?precision=s", body)
        assert answer.status == 400
        assert answer.json["error"].startswith("partial write: line 1, precision s: ")
        assert all(f"line {number}, " in answer.json["error"] for number in (2002, 2003, 2004))
        rows, letters = read_log(embedded_log.bootstrap_servers)
        assert rows == expect_rows("a", 3000) + Counter([("a", AT_US, "cpu.note", "x")])
        assert [letter.payload for letter in letters] == kept


def test_repeated_request_is_stored_again_only_if_it_has_no_times(serve, embedded_log):
    mappings = serve()
    for body, status in ((make_lines("a", 1).encode(), 204), (b"cpu,host=b idle=1\nbad", 400)):
        assert [mappings.post("influx", "/write", body).status for _ in range(2)] == [status] * 2
    rows, _ = read_log(embedded_log.bootstrap_servers)
    assert Counter(device for device, *_ in rows.elements()) == {"a": 1, "b": 2}


def test_token_is_accepted_in_every_form_and_recorded_nowhere(serve, embedded_log, tmp_path, caplog, capsys):
    caplog.set_level(logging.DEBUG)
    mappings = serve()
    basic = "Basic " + base64.b64encode(f"user:{TOKEN}".encode()).decode()
    forms = [("", f"Bearer {TOKEN}"), ("", f"Token me:{TOKEN}"), ("", basic), (f"token={TOKEN}", "")]
    for query, header in [*forms, (f"u=me&p={TOKEN}", "Basic cm9vdDpyb290")]:
        answer = mappings.post("influx", f"/write?{query}", b"bad", Authorization=header)
        assert "partial write" in answer.json["error"]
    for path, header in (("/write", ""), (f"/write?p={TOKEN}x", ""), (f"/{TOKEN}", "Basic ?"), ("/write", "Token ")):
        assert mappings.post("influx", path, b"bad", Authorization=header).status == 401
    with HttpCaller(mappings.port) as caller:
        caller.send(format_head("/write", 1000, token=TOKEN[:-1]))
        assert caller.answer().status == 401  # The body was never sent.
    assert mappings.post("hook", "/write", b"m f=1").status == 403
    assert mappings.post("hook", f"/other?p={TOKENS['hook']}", b"1").status == 404
    until(lambda: mappings.get_status("hook")["refused"] == 2)
    main(["status", "--dir", str(tmp_path)])
    report = capsys.readouterr().out
    table = {line.split()[0]: line.split()[2:] for line in report.splitlines() if mappings.url in line}
    assert table["hook"][:4] == ["0", "-", "2", "404"]
    assert table["(none)"][:4] == ["0", "-", "5", "401"]
    assert "mapping hook: answered 403" in report
    rows, letters = read_log(embedded_log.bootstrap_servers)
    assert (rows, [letter.topic for letter in letters]) == ({}, ["write"] * 5)
    (tmp_path / "hook").write_text("")
    until(lambda: "needs at least 16" in str(mappings.get_status()["alarms"]), what="the empty token file's warning")
    main(["status", "--dir", str(tmp_path)])
    assert "the http_token of mapping hook needs" in capsys.readouterr().out
    assert "secret-of" not in f"{caplog.text} {report} {mappings.get_status()} {letters}"


def test_status_counts_each_request_that_the_parser_refuses_once_and_without_its_url(serve, tmp_path, caplog, capsys):
    mappings = serve()
    head = f"POST hooks/pump?token={TOKENS['hook']} HTTP/1.1\r\nHost: x\r\n".encode()
    for request, status in (
        (head + b"Content-Length: 1\r\ncontent-length: 1\r\n\r\n7", 204),
        (b"POST /write HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nfive\r\n\r\n", 400),
        (head + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n7", 400),
        (head + b"Content-Length: 1\r\n\r\n7", 204),
    ):
        with HttpCaller(mappings.port) as caller:
            caller.send(request)
            assert caller.answer().status == status
    until(lambda: mappings.get_status("hook")["messages"] == 2)

    main(["status", "--dir", str(tmp_path)])
    report = capsys.readouterr().out
    table = {line.split()[0]: " ".join(line.split()[2:]) for line in report.splitlines() if mappings.url in line}
    assert table["(none)"] == "0 - 2 400 to 127.0.0.1: the request is not valid HTTP"
    assert "answered 400" not in str(mappings.get_status()["alarms"])
    assert "secret-of" not in f"{caplog.text} {report} {mappings.get_status()}"


def test_body_beyond_a_bound_is_refused_as_a_whole(serve, embedded_log, monkeypatch):
    mappings = serve(http_body_bytes_max=100_000)
    large = make_lines("a", 5000).encode()
    packed = gzip.compress(make_lines("a", 10).encode())
    for path, body, encoding, status in (
        ("/write", large, "", 413),
        ("/write", gzip.compress(large), "gzip", 413),
        ("/write", packed[:-4], "gzip", 400),
        ("/write", packed, "br", 415),
        ("/write?precision=days", packed, "gzip", 400),
        ("/api/v2/query", packed, "gzip", 404),
        ("/" + "x" * 501, packed, "gzip", 414),
    ):
        assert mappings.post("influx", path, body, Content_Encoding=encoding).status == status
    with HttpCaller(mappings.port) as caller:
        caller.send(format_head("/write", 0).replace(b"Content-Length: 0", b"Transfer-Encoding: chunked"))
        caller.send(b"%x\r\n%b\r\n" % (len(large), large))
        assert caller.answer().status == 413
    with monkeypatch.context() as patch, HttpCaller(mappings.port) as caller:
        patch.setattr(app, "BODY_PAUSE_S", 0.1)
        caller.send(format_head("/write", 1000) + large[:500])
        assert caller.answer().status == 503  # Telegraf would drop the batch after 408.
    members = gzip.compress(make_lines("b", 1).encode() + b"\n") + gzip.compress(make_lines("c", 1).encode())
    assert mappings.post("influx", "/write", members, Content_Encoding="gzip").status == 204
    assert read_log(embedded_log.bootstrap_servers) == (expect_rows("b", 1) + expect_rows("c", 1), [])
    until(
        lambda: mappings.get_status("influx")["messages"] == 1 and not mappings.get_status()["http"]["buffered_bytes"]
    )


def test_overload_gives_503_with_retry_after_until_it_has_passed(serve, embedded_log):
    mappings = serve(in_flight_bytes_max=2**20, http_body_bytes_max=2**20)
    body = make_lines("a", 100).encode()
    with ExitStack() as stack:
        for _ in range(2):
            stack.enter_context(HttpCaller(mappings.port)).send(format_head("/write", 2**20) + b"#" * (2**20 - 1))
        until(lambda: mappings.get_status()["http"]["buffered_bytes"] == 2**21 - 2)
        answer = mappings.post("influx", "/write", body)
        assert (answer.status, answer.headers["retry-after"]) == (503, "5")
    until(lambda: mappings.post("influx", "/write", body).status == 204)
    assert read_log(embedded_log.bootstrap_servers)[0] == expect_rows("a", 100)


def test_connections_are_bounded_in_number_and_time(serve, monkeypatch):
    monkeypatch.setattr(server, "IDLE_S", 2 * DEADLINE_S)
    monkeypatch.setattr(server, "KEPT_CONNECTIONS_MAX", 1)
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 2)
    mappings = serve()
    with ExitStack() as stack:

        def connect():
            return stack.enter_context(socket.create_connection(("127.0.0.1", mappings.port), DEADLINE_S))

        connect()
        assert mappings.post("hook", "/hooks/a", b"1").headers["connection"] == "close"
        connect()
        assert mappings.post("hook", "/hooks/a", b"1").headers["retry-after"] == "5"
        monkeypatch.setattr(server, "SOCKETS_MAX", 2)
        assert connect().recv(1) == b""
    monkeypatch.setattr(server, "SOCKETS_MAX", 100)
    monkeypatch.setattr(server, "IDLE_S", 0.2)
    with socket.create_connection(("127.0.0.1", mappings.port), DEADLINE_S) as idle:
        assert idle.recv(1) == b""


@pytest.mark.parametrize(
    "start",
    [
        b"POST /write HTTP/1.1\r\nSlow: ",
        b"GET /ping HTTP/1.1\r\nHost: x\r\n\r\nPOST /write HTTP/1.1\r\nSlow: ",
        format_head("/write", 10**6, token=TOKEN[::-1]),
    ],
    ids=["first head", "second head", "refused body"],
)
def test_connection_that_keeps_sending_a_head_or_a_refused_body_is_closed(serve, monkeypatch, start):
    monkeypatch.setattr(server, "IDLE_S", 0.2)
    monkeypatch.setattr(protocol, "HEAD_BYTES_MAX", 10**6)
    with socket.create_connection(("127.0.0.1", serve().port), DEADLINE_S) as slow:
        slow.sendall(start)
        with pytest.raises(ConnectionError):
            until(lambda: slow.sendall(b"a"))


def test_pipelined_requests_with_an_upgrade_and_with_chunks_are_stored(serve, embedded_log):
    first, second = make_lines("a", 2).encode().split(b"\n")
    head = f"POST /write HTTP/1.1\r\nHost: x\r\nAuthorization: Token {TOKEN}\r\n".encode()
    upgrade = b"Connection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: %d\r\n\r\n%b" % (len(first), first)
    chunks = b"Connection: close\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n" % (len(second), second)
    with socket.create_connection(("127.0.0.1", serve().port), DEADLINE_S) as client, client.makefile("rb") as answers:
        client.sendall(head + upgrade + head + chunks + b"Content-Encoding: gzip\r\n\r\n")
        assert answers.read().count(b"HTTP/1.1 204") == 2
    assert read_log(embedded_log.bootstrap_servers)[0] == expect_rows("a", 2)


def test_retrying_client_and_an_outage_of_the_log_give_each_row_once(serve, embedded_log, monkeypatch):
    monkeypatch.setattr(app, "_STATUS_HEADERS", {503: (b"retry-after", b"1")})
    mappings = serve()
    retries = Retry(total=2 * int(DEADLINE_S), allowed_methods=["POST"], status_forcelist=[])

    def write(host):
        with influxdb_client.InfluxDBClient(mappings.url, TOKEN, org="any", retries=retries) as client:
            client.write_api(SYNCHRONOUS).write("bucket", record=make_lines(host, 3000), write_precision="s")

    write("before")
    until(lambda: mappings.get_status()["durable_rows"] == 3000 and not mappings.get_status("influx")["unacknowledged"])
    with ThreadPoolExecutor() as pool:
        os.kill(embedded_log.pid, signal.SIGSTOP)
        try:
            admitted = pool.submit(write, "admitted")
            until(lambda: mappings.get_status("influx")["unacknowledged"] == 1)
            assert not admitted.done()
        finally:
            embedded_log.kill()
        until(lambda: mappings.get_status("influx")["refused"] >= 2, what="a retry of the first attempt")
        refused = pool.submit(write, "refused")
        assert mappings.post("influx", "/write", make_lines("never again", 1).encode()).status == 503
        with HttpCaller(mappings.port) as caller:
            assert [caller.request("GET", path).status for path in ("/ping", "/health")] == [503, 503]
        embedded_log.start()
        admitted.result()
        refused.result()
    expected = expect_rows("before", 3000) + expect_rows("admitted", 3000) + expect_rows("refused", 3000)
    assert read_log(embedded_log.bootstrap_servers) == (expected, [])


def test_retry_after_the_clients_timeout_joins_the_attempt_that_became_durable_since(serve, embedded_log):
    mappings = serve()
    assert mappings.post("influx", "/write", make_lines("before", 1).encode()).status == 204
    until(lambda: mappings.get_status()["durable_rows"] == 1 and not mappings.get_status("influx")["unacknowledged"])
    body = make_lines("a", 10).encode()
    with frozen(embedded_log):
        with HttpCaller(mappings.port) as caller:
            caller.send(format_head("/write", len(body)) + body)
            until(lambda: mappings.get_status("influx")["unacknowledged"] == 1)
        # The server handles its connections in order, so it has seen the disconnect once it answers this.
        assert mappings.post("hook", "/other", b"").status == 404
    until(lambda: mappings.get_status()["durable_rows"] == 11)
    assert mappings.post("influx", "/write", body).status == 204
    assert read_log(embedded_log.bootstrap_servers)[0] == expect_rows("before", 1) + expect_rows("a", 10)


def test_stopping_service_answers_an_unfinished_request_with_503(embedded_log, tmp_path):
    with ExitStack() as stack:
        with serve_http_mappings(tmp_path, embedded_log.bootstrap_servers) as mappings:
            caller = stack.enter_context(HttpCaller(mappings.port))
            caller.send(format_head("/write", 1000) + b"cpu")
            until(lambda: mappings.get_status()["http"]["buffered_bytes"])
        answer = caller.answer()
    assert (answer.status, answer.headers["retry-after"]) == (503, "5")


def test_https_serves_a_certificate_from_any_ca_and_then_its_renewal(serve, tmp_path):
    requires("openssl")

    def renew():
        command = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out certificate.pem"
        names = ["-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1"]
        subprocess.run([*command.split(), *names], cwd=tmp_path, check=True, capture_output=True, timeout=DEADLINE_S)

    def post():
        trust = ssl.create_default_context(cafile=tmp_path / "certificate.pem")
        url = f"https://127.0.0.1:{mappings.port}/hooks/a?token={TOKENS['hook']}"
        with urllib.request.urlopen(url, b"1", context=trust, timeout=DEADLINE_S) as response:
            return response.status

    renew()
    mappings = serve(http_certificate_dir=str(tmp_path))
    assert post() == 204
    renew()
    assert post() == 204
