"""Build the commands with which other machines join a stack, each under its own name.

A stack is the set of server processes that `edgewater up` runs, including the MQTT broker and the certificate authority
(CA).
"""

import shlex
from dataclasses import dataclass
from pathlib import Path

from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.tls.enrollment_messages import EnrollmentToken
from edgewater.tls.join_token import JoinToken

from .authority import ANY_DEVICE, CertificateAuthority
from .install_line import ACCEPT_OPTIONS, format_install_line
from .public_address import describe_private_address, find_broker
from .subject_names import is_device

JOIN_TOKEN_LIFE_S = 24 * 3600
_EXAMPLE_FILE = "boiler.py"


@dataclass(frozen=True, slots=True)
class JoinCommands:
    """Two ways to join with the same token."""

    install: str
    """The install line, for a machine that does not have Edgewater yet."""
    run: str
    """Runs the agent in a terminal. The token is always the sixth word, because scripts take it from there."""
    address_advice: list[str]
    """The lines to show with them if their address is private."""


def create_join_commands(
    authority: CertificateAuthority, life_s: int, now_s: int, url: str = "", mqtt_port: int = 0
) -> JoinCommands:
    """Return the commands to run on other machines, with a new token that any device may use for `life_s`.

    Raise SettingsError if the addresses of the CA and the broker have not been recorded yet. `edgewater up --host
    0.0.0.0` starts a broker that other machines can reach, records both addresses and prints these commands. `url`
    and `mqtt_port` take the place of the recorded ones.
    """
    broker = find_broker(authority.store, url, mqtt_port)
    token = authority.create_token(ANY_DEVICE, (), url or authority.store.setting("url"), life_s, now_s)
    join_token = JoinToken(broker, token)
    return JoinCommands(
        install=format_install_line(join_token, *ACCEPT_OPTIONS),
        run=f"edgewater agent run {_choose_function(authority)} --join {join_token.text()}",
        address_advice=describe_private_address(join_token),
    )


def _choose_function(authority: CertificateAuthority) -> str:
    """Return one word for a function that exists: the file that `up` runs, the manual's example, or a built-in."""
    file_name = authority.store.setting("function_file")
    if file_name and shlex.quote(file_name) == file_name:
        return str(file_name)
    return _EXAMPLE_FILE if Path(_EXAMPLE_FILE).is_file() else "--functions=host"


def _add_broker(authority: CertificateAuthority, token: EnrollmentToken) -> JoinToken | None:
    """Return `token` as a join token, or None if no broker is known on the host of its CA."""
    broker_address = authority.store.setting("mqtt")
    if not broker_address or token.url != authority.store.setting("url"):
        return None
    return JoinToken(parse_mqtt_url(f"mqtts://{broker_address}"), token)


def format_device_install_line(authority: CertificateAuthority, device: str, token: EnrollmentToken) -> str:
    """Return the install line for the one-time `token` of `device`, or "" for a service, a user or no broker."""
    join_token = _add_broker(authority, token)
    if join_token is None or not is_device(device):
        return ""
    return format_install_line(join_token, "--device", device, *ACCEPT_OPTIONS)


def format_replacement_command(authority: CertificateAuthority, device: str, token: EnrollmentToken) -> str:
    """Return the command that installs the agent as `device` on new hardware that has Edgewater already."""
    command = f"sudo edgewater agent install --device {device}"
    join_token = _add_broker(authority, token)
    if join_token is None:
        return f"{command} --mqtt mqtts://BROKER --token {token.text()}"
    return f"{command} --join {join_token.text()}"
