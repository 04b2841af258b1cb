"""What `edgewater ca list` and `rotate` say."""

from __future__ import annotations

from typing import Any

from edgewater.system.clock import moment
from edgewater.text.tables import aligned

from .authority import ANY_DEVICE, Authority
from .rotation import Step, next_step
from .sensor_passwords import PASSWORDS, read_sensors

__all__ = ["NEXT_STEPS", "listed", "shown_list"]

NEXT_STEPS = {
    Step.ANNOUNCE: "there is a second CA; everybody learns to trust both, certificates come from the first.\n"
    "Reload servers whose folders have no --reload command. Next, in a day: edgewater ca rotate",
    Step.SWITCH: "certificates come from the second CA now; everybody gets a new one within a day.\n"
    "Then, to drop the first: edgewater ca rotate",
    Step.DROP: "the first CA is dropped; reload servers whose folders have no --reload command",
}
_SOON_S = 90 * 24 * 3600


def listed(authority: Authority, now_s: int) -> dict[str, Any]:
    """CAs, certificates that hold, and open tokens; times in Unix seconds."""
    signing = authority.store.setting("signing")
    trusted = authority.trusted
    return {
        "authorities": [
            {"number": number, "until": until_s, "issues": number == signing}
            for number, until_s in authority.store.rows("SELECT number, until_s FROM authorities ORDER BY number")
        ],
        "next_rotation_step": next_step(trusted, signing).value,
        "certificates": [
            {"name": one.name, "until": one.until_s, "authority": one.authority, "knows_authority": one.learned}
            for one in authority.holders(now_s)
        ],
        "passwords": sorted(read_sensors(authority.directory / PASSWORDS)),
        "tokens": [
            {"name": name, "until": until_s}
            for name, until_s in authority.store.rows(
                "SELECT name, until_s FROM tokens WHERE key IS NULL AND until_s > ? ORDER BY name", now_s
            )
        ],
    }


def shown_list(document: dict[str, Any], now_s: float) -> str:
    """The same for a terminal."""
    lines = []
    for one in document["authorities"]:
        issues = "issues certificates" if one["issues"] else "is trusted"
        soon = "; replace it: edgewater ca rotate" if one["until"] < now_s + _SOON_S else ""
        lines.append(f"CA {one['number']} {issues}, until {moment(one['until'])}{soon}")
    rows = [("NAME", "UNTIL", "CA")]
    rows += [(one["name"], moment(one["until"]), str(one["authority"])) for one in document["certificates"]]
    rows += [
        (one["name"], moment(one["until"]), "token, any device" if one["name"] == ANY_DEVICE else "token, not used yet")
        for one in document["tokens"]
    ]
    rows += [(name, "", "password") for name in document["passwords"]]
    lines += ["", *aligned(rows)]
    return "\n".join(lines) + "\n"
