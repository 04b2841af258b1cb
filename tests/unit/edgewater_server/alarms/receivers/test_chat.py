"""Chat messages, sent through apprise to a local web server."""

from __future__ import annotations

import json

import pytest

from edgewater_server.alarms.delivery.notification import COUNTED, SENT
from tests.support.services.receivers import load_receiver, message, send, web_server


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
