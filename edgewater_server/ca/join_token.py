"""The line that brings further machines to a stack, each under its own name."""

from __future__ import annotations

from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.tls.join_token import Joining

from .authority import ANY_DEVICE, Authority

__all__ = ["LINE_LIFE_S", "invitation"]

LINE_LIFE_S = 24 * 3600


def invitation(authority: Authority, life_s: int, now_s: int) -> str:
    """The command for the other machines, with a new token; SettingsError where nobody said yet where the broker is."""
    url, place = authority.store.setting("url"), authority.store.setting("mqtt")
    if not url or not place:
        raise SettingsError(
            "no broker for other machines runs beside this CA; `edgewater up --host 0.0.0.0` starts one and prints the "
            "line. For a token of one device: edgewater enroll NAME"
        )
    token = authority.token(ANY_DEVICE, (), url, life_s, now_s)
    return f"edgewater agent run boiler.py --join {Joining(parse_mqtt_url(f'mqtts://{place}'), token).text()}"
