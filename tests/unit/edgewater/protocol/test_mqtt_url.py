"""Parsing and formatting MQTT broker URLs."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import MqttAddress, parse_mqtt_endpoints, parse_mqtt_url

_WORDS = st.text("aB1:@/#?%,;[] é")


class TestMqttUrl:
    @pytest.mark.parametrize(
        ("url", "address"),
        [
            ("mqtt://h", MqttAddress("h", 1883)),
            ("mqtt://h:77/", MqttAddress("h", 77)),
            ("MQTTS://h", MqttAddress("h", 8883, tls=True)),
            ("mqtt://me:a%40b@[::1]:5", MqttAddress("::1", 5, False, "me", "a@b")),
            ("mqtt://me@h", MqttAddress("h", user="me")),
            ("mqtt://me:a@[b@h", MqttAddress("h", 1883, False, "me", "a@[b")),
        ],
    )
    def test_scheme_host_port_and_credentials_are_parsed(self, url: str, address: MqttAddress) -> None:
        assert parse_mqtt_url(url) == address

    @pytest.mark.parametrize("url", ["", "h:1883", "http://h", "mqtt://", "mqtt://h:0", "mqtt://h:x", "mqtt://h/topic"])
    def test_invalid_url_is_rejected_with_the_expected_form(self, url: str) -> None:
        with pytest.raises(SettingsError, match="is not mqtt://host:port or mqtts://host:port"):
            parse_mqtt_url(url)

    @pytest.mark.parametrize("password", ["12#secret", "12?secret", "12/secret", "se://cret#", "secret#@"])
    def test_unencoded_delimiter_in_password_is_rejected_without_leaking_it(self, password: str) -> None:
        """Otherwise the user name would be parsed as the host, and the start of the password as the port."""
        with pytest.raises(SettingsError, match=r"%23 for #, %2F for / and %3F for \?") as raised:
            parse_mqtt_url(f"mqtt://plant:{password}@h")
        assert "'mqtt://***@h'" in str(raised.value)
        assert "plant" not in str(raised.value)
        assert "cret" not in str(raised.value)

    def test_comma_in_password_is_rejected_with_its_encoding(self) -> None:
        """A comma separates brokers, so it would split the password."""
        with pytest.raises(SettingsError, match="a comma within a user or password is written %2C") as raised:
            parse_mqtt_endpoints("mqtt://me:secret,secret@h", "mqtt")
        assert "secret" not in str(raised.value)

    @given(
        st.builds(
            MqttAddress,
            st.sampled_from(["h", "broker.example", "::1", "192.0.2.7"]),
            st.integers(1, 65_535),
            st.booleans(),
            _WORDS,
            st.none() | _WORDS,
        )
    )
    def test_url_round_trips_with_any_credentials(self, address: MqttAddress) -> None:
        assert parse_mqtt_url(address.url) == address

    def test_str_and_repr_omit_the_password(self) -> None:
        address = MqttAddress("::1", 1, False, "me", "secret")
        assert str(address) == "mqtt://[::1]:1"
        assert "secret" not in repr(address)
        assert address.url == "mqtt://me:secret@[::1]:1"
