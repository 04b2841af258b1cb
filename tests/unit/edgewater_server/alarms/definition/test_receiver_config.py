"""Validation of the receivers' settings."""

import pytest

from edgewater.cli.main import main
from edgewater.errors import SettingsError
from tests.support.services.receivers import load_receiver

MAIL = 'mail = "a@plant.example"\n[mail]\nfrom = "b@plant.example"\n'
HOOK = 'http = "https://plant.example/hush"\n'
KAFKA = 'kafka = "alarms"\nserver = "plant.example:9093"\n'


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (HOOK + 'headers = { Authorization = "Bearer hush" }', "Authorization is in plain text"),
        (HOOK + 'headers = { X-Api-Key = "hush" }', "X-Api-Key is in plain text"),
        (HOOK + 'headers = { Content-Length = "1" }', "the header 'Content-Length' cannot be set"),
        (HOOK + 'user = "anna"', ":7: user cannot be used with http"),
        ('mqtt = "a"\nserver = "mqtt://plant.example"\nca_file = "ca.pem"', "ca_file needs TLS; write mqtts://"),
        ('mqtt = "a"\nserver = "mqtt://plant.example"\npassword = "env:P"', "password needs user"),
        ('mqtt = "a"\nserver = "mqtt://plant.example"\nper_second = 0', "write a whole number above 0"),
        ('mqtt = "a"\nserver = "mqtt://plant.example"\nper_second = 5\nper_hour = 5', "cannot be used with per_hour"),
        (KAFKA + 'user = "anna"', "a login needs both user and password"),
        (KAFKA + 'user = "anna"\npassword = "hush"', "password is in plain text"),
        (KAFKA + 'identity = "me"\ntls = false', "ca_file and identity need TLS"),
        ('kafka = "a"\nuser = "anna"\npassword = "env:P"', "user needs server"),
        ('kafka = "a"\nserver = ""', "server is empty"),
        ('kafka = "edgewater.batches"', "could be Edgewater's own topic edgewater.batches"),
        ('kafka = "{device}"', "could be Edgewater's own topic"),
    ],
)
def test_invalid_receiver_is_rejected_without_showing_its_secret(tmp_path, text, why) -> None:
    with pytest.raises(SettingsError) as caught:
        load_receiver(tmp_path, text)
    assert why in str(caught.value)
    assert "hush" not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("http = []", ":6: http needs an address"),
        ('http = "plant.example/hush"', ":6: http: the address is not an http:// or https:// URL"),
        ('http = "https://anna:hush/x@plant.example"', "write %23 for #, %2F for /"),
        ('http = "https://{device}.plant.example/hush"', "a placeholder may be in the URL's path or query"),
        ('http = "https://plant.example/hush/{devcie}"', "there is no field {devcie}; did you mean device?"),
        (MAIL + 'server = "imap://plant.example"', ":9: server: the mail server is not host:port"),
        (MAIL + 'server = "plant.example:smtp"', "the mail server is not host:port"),
        (MAIL + 'server = "smtp://anna:hush@plant.example"', "server's password is in plain text"),
        ('mqtt = "a/#"\nserver = "mqtt://plant.example"', "cannot contain + or #"),
    ],
)
def test_bad_address_fails_the_check_but_the_file_loads(tmp_path, capsys, text, why) -> None:
    assert load_receiver(tmp_path, text).name == "me"
    assert main(["alarms", "check", "--config", str(tmp_path / "edgewater.toml")]) == 1
    message = capsys.readouterr().err
    assert why in message
    assert "hush" not in message


def test_url_for_rows_may_have_any_column_as_a_placeholder(tmp_path) -> None:
    receiver = load_receiver(tmp_path, 'http = "https://plant.example/{order}"\n[[results]]\ntable = "t"\nto = "me"')
    assert receiver.places == ("https://plant.example/{order}",)
    assert main(["alarms", "check", "--config", str(tmp_path / "edgewater.toml")]) == 0


@pytest.mark.parametrize(("more", "tls"), [("", True), ("tls = false", False)])
def test_kafka_login_uses_tls_unless_it_is_turned_off(tmp_path, more, tls) -> None:
    assert load_receiver(tmp_path, f'{KAFKA}user = "anna"\npassword = "env:P"\n{more}').tls is tls
