"""Webhooks, sent to a local web server."""

import base64
import logging
import ssl
import time
from dataclasses import replace
from email.utils import formatdate

import pytest

from edgewater_server.alarms.receivers import webhook
from edgewater_server.alarms.receivers.failures import RetryLaterError, UnconfirmedError
from edgewater_server.alarms.receivers.notification import SENT, Outcome
from tests.support.data.certificates import Authority
from tests.support.ports import free_port
from tests.support.services.receivers import load_receiver, message, send, server_tls, trial, web_server


@pytest.fixture
def web(monkeypatch):
    for name in ("http_proxy", "https_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    with web_server() as server:
        yield server


def basic(credentials: str) -> str:
    return f"Basic {base64.b64encode(credentials.encode()).decode()}"


def test_request_has_our_user_agent_and_the_credentials_of_the_url(tmp_path, web, monkeypatch, caplog) -> None:
    caplog.set_level(logging.DEBUG)
    monkeypatch.setenv("HOOK", f"http://plant:gr%C3%BCn%2F@{web.address}/hush")
    assert trial(tmp_path, 'http = "env:HOOK"') == ""
    (request,) = web.requests
    assert (request.path, request.headers["Host"]) == ("/hush", web.address)
    assert request.headers["Authorization"] == basic("plant:grün/")
    assert request.headers["User-Agent"].startswith("Edgewater/")
    assert "hush" not in caplog.text


def test_custom_headers_replace_ours_and_come_from_files(tmp_path, web) -> None:
    token = tmp_path / "token"
    token.write_text("Bearer hush\n")
    text = f'http = "http://{web.address}"\nheaders = {{ Authorization = "file:{token}", user-agent = "plant" }}'
    assert trial(tmp_path, text) == ""
    headers = web.requests[0].headers
    assert (headers["Authorization"], headers.get_all("User-Agent")) == ("Bearer hush", ["plant"])
    token.write_text("Bearer hush\nX-More: 1")
    assert trial(tmp_path, text) == "the header Authorization may contain only printable ASCII characters"


@pytest.mark.parametrize(
    ("device", "encoded"), [("hall 2/ö?#&=", "hall%202%2F%C3%B6%3F%23%26%3D"), ("..", "--"), ("{event}", "%7Bevent%7D")]
)
def test_placeholder_stays_within_its_part_of_the_url(tmp_path, web, device, encoded) -> None:
    receiver = load_receiver(tmp_path, f'http = "http://{web.address}/d/{{device}}/f?d={{device}}&e={{event}}"')
    assert send(receiver, message(device=device)) == [SENT]
    assert web.requests[0].path == f"/d/{encoded}/f?d={encoded}&e=raised"


def test_placeholder_in_the_host_of_a_secret_url_is_refused(tmp_path, web, monkeypatch) -> None:
    monkeypatch.setenv("HOOK", f"http://{{device}}@{web.address}/hush")
    assert (
        trial(tmp_path, 'http = "env:HOOK"') == "a placeholder may be in the URL's path or query, but not before them"
    )
    assert web.requests == []


@pytest.mark.parametrize("status", [400, 413, 422])
def test_refused_content_does_not_stop_the_next_message_on_the_same_connection(tmp_path, web, status) -> None:
    web.responses = [(status, {})]
    outcomes = send(load_receiver(tmp_path, f'http = "http://{web.address}"'), message(), message())
    assert outcomes == [Outcome(f"refused with {status}", is_refusal=True), SENT]
    assert len({request.client_port for request in web.requests}) == 1


def test_404_refuses_one_alarm_only_if_the_url_has_a_placeholder_and_never_a_row(tmp_path, web) -> None:
    web.responses = [(404, {})] * 3
    by_device = load_receiver(tmp_path, f'http = "http://{web.address}/{{device}}"')
    assert send(by_device, message()) == [Outcome("refused with 404", is_refusal=True)]
    with pytest.raises(RetryLaterError, match="404"):
        send(by_device, replace(message(), through=print))
    with pytest.raises(RetryLaterError, match="404"):
        send(load_receiver(tmp_path, f'http = "http://{web.address}/"'), message())


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_redirect_is_a_failure(tmp_path, web, status) -> None:
    web.responses = [(status, {"Location": "/elsewhere"})]
    assert "redirects are not followed" in trial(tmp_path, f'http = "http://{web.address}"')
    assert len(web.requests) == 1


@pytest.mark.parametrize(
    ("headers", "after_s"),
    [
        ({"Retry-After": "120"}, 120),
        ({"Retry-After": "Sun, 06 Nov 1994 08:49:37 GMT", "Date": "Sun, 06 Nov 1994 08:49:07 GMT"}, 30),
        ({"Retry-After": "Sunday, 06-Nov-94 08:49:37 GMT", "Date": "Sun Nov  6 08:48:37 1994"}, 60),
        ({"Retry-After": "Sun, 06 Nov 1994 08:49:37 GMT"}, 0),
        ({"Retry-After": "Sun, 06 Nov 99999 08:49:37 GMT"}, 0),
        ({"Retry-After": "soon"}, 0),
    ],
)
def test_retry_after_is_seconds_or_a_date_on_the_servers_clock(tmp_path, web, headers, after_s) -> None:
    web.responses = [(429, headers)]
    with pytest.raises(RetryLaterError) as caught:
        send(load_receiver(tmp_path, f'http = "http://{web.address}"'), message())
    assert caught.value.after_s == after_s


def test_retry_after_date_is_compared_with_our_clock_if_the_server_has_none(tmp_path, web) -> None:
    until_s = int(time.time()) + 1000
    web.responses = [(503, {"Retry-After": formatdate(until_s, usegmt=True)})]
    with pytest.raises(RetryLaterError) as caught:
        send(load_receiver(tmp_path, f'http = "http://{web.address}"'), message())
    assert until_s - time.time() <= caught.value.after_s <= 1000


def test_proxy_of_the_environment_is_used_with_its_login_unless_excluded(tmp_path, web, monkeypatch) -> None:
    with web_server() as proxy:
        for scheme in ("http", "https"):
            monkeypatch.setenv(f"{scheme}_proxy", f"http://anna:hush@{proxy.address}")
        assert trial(tmp_path, f'http = "http://{web.address}/in"') == ""
        proxy.responses = [(407, {})]
        assert trial(tmp_path, f'http = "https://{web.address}/in"').startswith("the proxy does not forward")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        assert trial(tmp_path, f'http = "http://{web.address}/direct"') == ""
    assert [(request.path, request.headers["Proxy-Authorization"]) for request in proxy.requests] == [
        (f"http://{web.address}/in", basic("anna:hush")),
        (web.address, basic("anna:hush")),
    ]
    assert [(request.path, request.headers["Proxy-Authorization"]) for request in web.requests] == [("/direct", None)]


@pytest.mark.usefixtures("web")
def test_server_is_verified_and_gets_our_certificate(tmp_path) -> None:
    authority = Authority()
    authority.identity(tmp_path / "client", "alarms")
    context = server_tls(tmp_path, authority)
    with web_server(context) as server:
        url = f'http = "https://{server.address}/hush"\n'
        assert trial(tmp_path, url).startswith("the server's certificate is not accepted: ")
        assert trial(tmp_path, url + 'ca_file = "server/authorities.pem"') == ""
        context.load_verify_locations(cadata=authority.pem.decode())
        context.verify_mode = ssl.CERT_REQUIRED
        assert trial(tmp_path, url + 'ca_file = "server/authorities.pem"') != ""
        assert trial(tmp_path, url + 'identity = "client"') == ""
    assert len(server.requests) == 2


@pytest.mark.usefixtures("web")
def test_unreachable_server_is_reported_without_the_url(tmp_path) -> None:
    assert trial(tmp_path, f'http = "http://127.0.0.1:{free_port()}/hush"') == "Connection refused"


def test_late_answer_leaves_a_message_unconfirmed(tmp_path, web, monkeypatch) -> None:
    monkeypatch.setattr(webhook, "HTTP_ANSWER_TIMEOUT_S", 0.05)
    web.responses = [(None, {})]
    with pytest.raises(UnconfirmedError, match="did not answer"):
        send(load_receiver(tmp_path, f'http = "http://{web.address}"'), message())


@pytest.mark.parametrize(
    ("response", "through", "kind", "is_throttled"),
    [
        ((503, {}), None, RetryLaterError, False),
        ((504, {}), None, UnconfirmedError, False),
        ((429, {}), None, RetryLaterError, True),
        ((429, {"Retry-After": "2"}), None, RetryLaterError, False),
        ((429, {}), print, RetryLaterError, False),
    ],
)
def test_status_decides_how_a_message_is_retried(tmp_path, web, response, through, kind, is_throttled) -> None:
    web.responses = [response]
    with pytest.raises(RetryLaterError) as caught:
        send(load_receiver(tmp_path, f'http = "http://{web.address}"'), replace(message(), through=through))
    assert (type(caught.value), caught.value.is_throttled) == (kind, is_throttled)
