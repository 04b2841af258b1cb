"""Chat messages, sent through apprise to a local web server."""

import json
import logging
import select
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from edgewater_server.alarms.receivers import apprise_log, chat
from edgewater_server.alarms.receivers.failures import RetryLaterError, UnconfirmedError
from edgewater_server.alarms.receivers.notification import COUNTED, SENT
from edgewater_server.operations.check.alarms import check_alarms
from tests.support.ports import free_port
from tests.support.services.receivers import load_receiver, message, send, web_server
from tests.support.wait import until


@pytest.mark.parametrize(("url", "key"), [("mmost://{}/token", "text"), ("ntfy://{}/topic?mode=private", "message")])
def test_storm_is_shortened_to_the_services_limit_with_critical_alarms_and_a_count(tmp_path, url, key) -> None:
    storm = [message(text=f"Kühlraum {number}: 9 °C, above 8 °C") for number in range(300)]
    storm.append(message(text="[critical] fire", severity="critical"))
    with web_server() as web:
        outcomes = send(load_receiver(tmp_path, f'chat = "{url.format(web.address)}"'), *storm)
    (request,) = web.requests
    text = json.loads(request.body)[key]
    shown = outcomes.count(SENT)
    assert 3000 < len(text.encode()) <= 4000
    assert text.replace("\\", "").endswith(f"[critical] fire ... and {len(storm) - shown} more")
    assert len(text.splitlines()) == shown
    assert outcomes == [SENT] * (shown - 1) + [COUNTED] * (len(storm) - shown) + [SENT]


def test_late_alarms_do_not_push_a_current_one_out_of_the_message(tmp_path) -> None:
    late = message(text="warm " * 20, event="ended", severity="critical")
    late.is_late = True
    with web_server() as web:
        receiver = load_receiver(tmp_path, f'chat = "json://{web.address}"')
        outcomes = send(receiver, message(text="cold " * 20, event="ended"), *[late] * 100)
    assert (outcomes[0], outcomes[-1]) == (SENT, COUNTED)


def test_single_text_that_is_too_long_is_cut(tmp_path) -> None:
    with web_server() as web:
        outcomes = send(load_receiver(tmp_path, f'chat = "json://{web.address}"'), message(text="ü" * 3000), message())
    text = json.loads(web.requests[0].body)["message"]
    assert text.lstrip("ü") == "... ... and 1 more"
    assert 3900 < len(text.encode()) <= 4000
    assert outcomes == [SENT, COUNTED]


def fail(folder, url):
    with pytest.raises(RetryLaterError) as caught:
        send(load_receiver(folder, f'chat = "{url}"'), message())
    return caught.value


@pytest.mark.parametrize("url", ["json://{}/hush", "mmost://{}/hush", "ntfy://{}/hush?mode=private"])
@pytest.mark.parametrize(("status", "phrase"), [(403, "Forbidden"), (429, "Too Many Requests")])
def test_failure_has_the_status_and_nothing_has_the_url(tmp_path, caplog, url, status, phrase) -> None:
    caplog.set_level(logging.DEBUG)
    with web_server() as web:
        web.responses = [(status, {})]
        error = fail(tmp_path, url.format(web.address))
    assert str(error) == f"the chat service did not accept the message (HTTP status {status} {phrase})"
    assert (type(error), error.is_throttled) == (RetryLaterError, status == 429)
    assert "hush" not in caplog.text


def test_five_digits_are_a_status_only_from_ntfy() -> None:
    with apprise_log.capture_failures() as failures:
        logging.getLogger("apprise").warning("Failed to send ntfy notification to topic 'a': quota, error=42908.")
        logging.getLogger("apprise").warning("Failed to send Twilio notification to 1: invalid, error=21211.")
    assert failures.statuses == [429]


def test_message_that_one_of_two_targets_refuses_is_unconfirmed(tmp_path) -> None:
    with web_server() as web:
        web.responses = [(403, {})]
        error = fail(tmp_path, f"ntfy://{web.address}/anna/ben?mode=private")
    assert (type(error), len(web.requests)) == (UnconfirmedError, 2)
    assert str(error) == (
        "not all 2 targets of the URL accepted the message (HTTP status 403 Forbidden); give each target its own URL"
    )


def test_message_that_reached_none_of_two_targets_is_an_ordinary_failure(tmp_path) -> None:
    error = fail(tmp_path, f"ntfy://127.0.0.1:{free_port()}/anna/ben?mode=private")
    assert type(error) is RetryLaterError
    assert str(error) == "the chat service did not accept the message (Connection refused)"


def test_message_whose_answer_is_late_is_unconfirmed(tmp_path) -> None:
    with web_server() as web:
        web.responses = [(None, {})]
        error = fail(tmp_path, f"json://{web.address}?rto=0.05")
    assert type(error) is UnconfirmedError
    assert str(error) == "the chat service did not confirm the message (the request timed out)"


def test_timeout_of_the_tls_handshake_is_an_ordinary_failure(tmp_path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as deaf:
        error = fail(tmp_path, f"jsons://127.0.0.1:{deaf.getsockname()[1]}?cto=0.05")
    assert type(error) is RetryLaterError


@pytest.mark.parametrize(("query", "timeout_s"), [("", 30), ("?rto=7", 7)])
def test_answer_may_take_30_s_unless_the_url_has_a_timeout(query, timeout_s) -> None:
    (service,) = chat.load_services(f"json://127.0.0.1{query}", "")
    assert service.request_timeout[1] == timeout_s


def test_concurrent_deliveries_keep_their_own_reasons(tmp_path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as slow, web_server() as web, ThreadPoolExecutor() as pool:
        first = pool.submit(fail, tmp_path, f"json://127.0.0.1:{slow.getsockname()[1]}")
        until(lambda: select.select([slow], [], [], 0)[0], what="the first request")
        with slow.accept()[0] as link:
            web.responses = [(429, {})]
            second = fail(tmp_path, f"json://{web.address}")
            link.sendall(b"HTTP/1.1 403 No\r\nContent-Length: 0\r\n\r\n")
            assert str(first.result()).endswith("(HTTP status 403 Forbidden)")
    assert str(second).endswith("(HTTP status 429 Too Many Requests)")


def test_check_advises_one_url_for_each_target_without_showing_it(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("BOTH", "ntfy://127.0.0.1/hush/ben?mode=private")
    monkeypatch.delenv("UNSET", raising=False)
    load_receiver(tmp_path, 'chat = ["env:BOTH", "env:UNSET", "ntfy://127.0.0.1/anna?mode=private&retry=2"]')
    file = tmp_path / "edgewater.toml"
    findings = check_alarms(file, tmp_path, None, ())
    (warning,), (note,) = findings.warnings, findings.notes
    assert warning.startswith(f"{file}:6: a chat URL of me has 2 targets")
    assert "was not checked: there is no environment variable UNSET" in note
    assert ("hush" in warning, findings.errors) == (False, [])
