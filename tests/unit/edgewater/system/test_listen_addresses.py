"""The text `HOST:PORT` and its parts."""

import pytest

from edgewater.system.network.listen_addresses import Address


@pytest.mark.parametrize(
    ("text", "host"),
    [("a.example:8883", "a.example"), ("192.0.2.1:8883", "192.0.2.1"), ("[2001:db8::1]:8883", "2001:db8::1")],
)
def test_address_has_brackets_only_in_its_text(text, host):
    address = Address.parse(text)

    assert (address.host, address.port) == (host, 8883)
    assert str(address) == text
