"""The tile server of maps. It is the only other address that a page may contact, and only if the settings name it."""

import re
from typing import NamedTuple

from edgewater.errors import SettingsError
from edgewater_server.stack_files.console_settings import ConsoleSettings

# The origin goes into a header, and a content security policy cannot name an IPv6 address.
_URL = re.compile(r"(?P<origin>https?://[A-Za-z0-9.-]+(?::[0-9]{1,5})?)/[!-~]+")
_PLACEHOLDER = re.compile(r"\{([^{}]*)\}")


class MapTiles(NamedTuple):
    """The template of the tiles' addresses, its origin, and the plain text that credits the map's authors."""

    url: str
    origin: str
    attribution: str


def parse_map_tiles(settings: ConsoleSettings) -> MapTiles | None:
    """Return the tile server, or None if there is none. Raise SettingsError if its address is invalid."""
    if not settings.map_tiles:
        return None

    # The messages do not quote the address, because it may contain a key.
    names = set(_PLACEHOLDER.findall(settings.map_tiles))
    if "s" in names:
        raise SettingsError("[console] map_tiles must name one server; replace {s} with a subdomain, such as a")
    match = _URL.fullmatch(settings.map_tiles)
    if match is None or names - {"r"} not in ({"z", "x", "y"}, {"z", "x", "-y"}):
        raise SettingsError(
            "[console] map_tiles is not an address of tiles; write https://HOST[:PORT]/PATH/{z}/{x}/{y}.png in ASCII, "
            "without a user, and with a key in place of any other placeholder"
        )
    return MapTiles(settings.map_tiles, match["origin"], settings.map_attribution)


def list_tile_warnings(settings: ConsoleSettings) -> list[str]:
    """Warn of tiles without a credit. That is no error, because the tiles may be the user's own."""
    if not settings.map_tiles or settings.map_attribution.strip():
        return []
    warning = (
        "[console] map_tiles is set without map_attribution, but most providers require a credit on the map; "
        "set map_attribution to the text that yours asks for"
    )
    return [warning]
