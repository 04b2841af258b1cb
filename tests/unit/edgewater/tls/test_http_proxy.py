"""Parsing the setting `proxy`."""

import pytest

from edge_agent.settings import AgentSettings, accepts_gateway_calls
from edgewater.errors import SettingsError, redact_url
from edgewater.tls.http_proxy import HttpProxy, parse_proxy


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("", None),
        ("http://proxy:3128", HttpProxy("proxy", 3128)),
        ("http://[fd00::1]:8080/", HttpProxy("fd00::1", 8080)),
        ("http://anna:hunter2@proxy:3128", HttpProxy("proxy", 3128, b"anna:hunter2")),
        ("http://corp%5Canna:hunter2%25@proxy:3128", HttpProxy("proxy", 3128, b"corp\\anna:hunter2%")),
        ("http://anna:a@b/c#hunter2@proxy:3128", HttpProxy("proxy", 3128, b"anna:a@b/c#hunter2")),
    ],
)
def test_valid_url_is_parsed_and_never_shown_with_its_password(url: str, expected: HttpProxy | None) -> None:
    proxy = parse_proxy(url)
    assert proxy == expected
    assert "hunter2" not in f"{proxy} {proxy!r} {AgentSettings(proxy=url)} {redact_url(url)}"


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("anna:hunter2@proxy:3128", "does not begin with http://"),
        ("socks5://anna:hunter2@proxy:1080", "does not begin with http://"),
        ("http://anna:hunter2", "invalid host or port"),
        ("http://anna:hunter2@proxy:70000", "invalid host or port"),
        ("http://anna:hunter2@proxy", "needs a host and a port"),
        ("http://proxy:3128/hunter2.pac", "nothing after them"),
        ("http://hunter2@proxy:3128", "a user without a password"),
    ],
)
def test_invalid_url_is_rejected_without_quoting_it(url: str, message: str) -> None:
    with pytest.raises(SettingsError, match=message) as raised:
        parse_proxy(url)
    assert "hunter2" not in str(raised.value)


def test_loopback_broker_behind_a_proxy_is_not_trusted_with_calls() -> None:
    assert accepts_gateway_calls(AgentSettings())
    assert not accepts_gateway_calls(AgentSettings(proxy="http://proxy:3128"))
