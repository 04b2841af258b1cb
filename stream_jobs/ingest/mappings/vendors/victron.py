"""Schedule the keep-alives without which a Victron GX device stops publishing after 60 seconds. No I/O."""

from collections.abc import Sequence

_INTERVAL_S = 25.0
"""One keep-alive may be lost without a gap."""
_ALL_VALUES = b""
_ONLY_CHANGES = b'{"keepalive-options":["suppress-republish"]}'


class KeepAliveSchedule:
    """The first keep-alive for a device asks for all its values, because it retains none. Later ones repeat none."""

    def __init__(self) -> None:
        self._sent_at_s: dict[str, float] = {}

    def restart(self) -> None:
        """Ask for all values again, as is needed after changes may have been missed."""
        self._sent_at_s.clear()

    def take_due(self, portal_ids: Sequence[str], now_s: float) -> list[tuple[str, bytes]]:
        """Return the topic and payload of each keep-alive that must be published now."""
        messages = []
        for portal_id in portal_ids:
            sent_at_s = self._sent_at_s.get(portal_id)
            if sent_at_s is None or now_s - sent_at_s >= _INTERVAL_S:
                messages.append((f"R/{portal_id}/keepalive", _ALL_VALUES if sent_at_s is None else _ONLY_CHANGES))
                self._sent_at_s[portal_id] = now_s
        return messages
