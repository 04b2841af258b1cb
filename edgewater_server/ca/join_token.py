"""Build the command line with which other machines join a stack, each under its own name.

A stack is the set of server processes that `edgewater up` runs, including the MQTT broker and the certificate authority
(CA).
"""

from __future__ import annotations

import shlex
from pathlib import Path

from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.tls.join_token import JoinToken

from .authority import ANY_DEVICE, CertificateAuthority

__all__ = ["JOIN_TOKEN_LIFE_S", "create_join_command", "create_replacement_command"]

JOIN_TOKEN_LIFE_S = 24 * 3600
_EXAMPLE_FILE = "boiler.py"


def create_join_command(authority: CertificateAuthority, life_s: int, now_s: int) -> str:
    """Return an example command to run on other machines, with a new token that any device may use for `life_s`.

    The token is always the sixth word, because scripts take it from there.

    Raise SettingsError if the addresses of the CA and the broker have not been recorded yet. `edgewater up --host
    0.0.0.0` starts a broker that other machines can reach, records both addresses and prints this command.
    """
    url = authority.store.setting("url")
    broker_address = authority.store.setting("mqtt")
    if not url or not broker_address:
        raise SettingsError(
            "no broker for other machines runs beside this CA; `edgewater up --host 0.0.0.0` starts one and prints the "
            "line, and `edgewater ca serve --mqtt-port` names your own. For a single device's token: "
            "edgewater enroll NAME"
        )
    token = authority.create_token(ANY_DEVICE, (), url, life_s, now_s)
    join_token = JoinToken(parse_mqtt_url(f"mqtts://{broker_address}"), token)
    return f"edgewater agent run {_choose_function(authority)} --join {join_token.text()}"


def _choose_function(authority: CertificateAuthority) -> str:
    """Return one word for a function that exists: the file that `up` runs, the manual's example, or a built-in."""
    file_name = authority.store.setting("function_file")
    if file_name and shlex.quote(file_name) == file_name:
        return str(file_name)
    return _EXAMPLE_FILE if Path(_EXAMPLE_FILE).is_file() else "--functions=host"


def create_replacement_command(authority: CertificateAuthority, device: str, life_s: int, now_s: int) -> str:
    """Return the command that installs the agent on new hardware, with a one-time token for `device`."""
    token = authority.create_token(device, (), authority.store.setting("url"), life_s, now_s)
    if broker_address := authority.store.setting("mqtt"):
        options = f"--join {JoinToken(parse_mqtt_url(f'mqtts://{broker_address}'), token).text()}"
    else:
        options = f"--mqtt mqtts://BROKER --token {token.text()}"
    return f"sudo edgewater agent install --device {device} {options}"
