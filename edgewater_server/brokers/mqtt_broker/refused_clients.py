"""Count the clients that the broker refuses or cuts off, and list the repeated cases for `edgewater status`.

A refusal is lasting once it has happened REFUSALS_MIN times over at least LASTING_S. It ends when the client connects,
or when it has stopped trying. Metered and sleeping devices try rarely, so that wait grows with the client's pauses.
A client that is cut off has connected each time, so only that wait ends its entry.

OpenSSL does not hand out a certificate that it has rejected. So a device is known only if it is the one client that has
connected from that address since the broker started.

Limits: the latest CLIENTS_MAX refused addresses and ADDRESSES_MAX connected ones are kept, and LISTED_MAX are listed.
"""

from collections import OrderedDict
from dataclasses import dataclass
from enum import Enum, auto
from itertools import islice

from edgewater.status.brokers import RefusedClientEntry, is_warning

REFUSALS_MIN = 3
LASTING_S = 10.0
CLIENTS_MAX = 1000
ADDRESSES_MAX = 20_000
LISTED_MAX = 100
_QUIET_MIN_S = 120.0
_QUIET_MAX_S = 3 * 3600.0
_QUIET_PAUSES = 5
"""With backoff and jitter, an agent's next pause can be four times as long as its last one."""


class RefusalKind(Enum):
    DEVICE = auto()
    REVOKED = auto()
    UNKNOWN_CLIENT = auto()
    """The client speaks MQTT or TLS, but nothing shows that it is one of the user's devices."""
    STRANGER = auto()
    """The client speaks neither. It may be a port scan or a health check, so it is only counted."""
    CUT_OFF = auto()
    """A connected client has broken the protocol or a limit."""
    VANISHED = auto()
    """A connected client has timed out or was replaced, which is also what a sleeping sensor looks like."""


_AFTER_CONNECTING = (RefusalKind.CUT_OFF, RefusalKind.VANISHED)
_ONLY_WARNINGS = (RefusalKind.UNKNOWN_CLIENT, RefusalKind.VANISHED)
_Key = tuple[str, RefusalKind, str]
"""The address, the kind and, for a client that had connected, its user name."""


@dataclass(slots=True)
class _RefusedClient:
    entry: RefusedClientEntry
    first_s: float
    last_s: float
    longest_pause_s: float = 0.0

    def is_lasting(self, now_s: float) -> bool:
        has_repeated = self.entry["count"] >= REFUSALS_MIN and self.last_s - self.first_s >= LASTING_S
        quiet_s = min(max(_QUIET_MIN_S, _QUIET_PAUSES * self.longest_pause_s), _QUIET_MAX_S)
        return has_repeated and now_s - self.last_s < quiet_s


class RefusedClients:
    """The refused handshakes and logins since the broker started. All times are monotonic."""

    def __init__(self) -> None:
        self.count = 0
        self._clients: OrderedDict[_Key, _RefusedClient] = OrderedDict()
        self._names: OrderedDict[str, str] = OrderedDict()
        """The client that has connected from each address, or "" if several have."""

    def record_refusal(self, address: str, reason: str, kind: RefusalKind, now_s: float, device: str = "") -> None:
        """Record a refusal. `reason` continues a sentence about the client, and includes the remedy."""
        is_cut_off = kind in _AFTER_CONNECTING
        if not is_cut_off:
            self.count += 1
        if kind is RefusalKind.STRANGER:
            return

        key = (address, RefusalKind.DEVICE if kind is RefusalKind.REVOKED else kind, device if is_cut_off else "")
        client = self._clients.get(key)
        entry = RefusedClientEntry(
            address=address,
            device=device if is_cut_off else device or self._names.get(address, ""),
            reason=reason,
            count=1,
            revoked=kind is RefusalKind.REVOKED,
            cut_off=is_cut_off,
            only_warning=kind in _ONLY_WARNINGS,
        )
        if client is None or now_s - client.last_s > _QUIET_MAX_S:
            self._clients[key] = _RefusedClient(entry, now_s, now_s)
        else:
            entry["count"] += client.entry["count"]
            client.entry = entry
            client.longest_pause_s = max(client.longest_pause_s, now_s - client.last_s)
            client.last_s = now_s

        self._clients.move_to_end(key)
        if len(self._clients) > CLIENTS_MAX:
            self._clients.popitem(last=False)

    def record_connection(self, address: str, name: str) -> None:
        """Record that the client `name` was let in."""
        is_alone = self._names.pop(address, name) == name
        self._names[address] = name if is_alone else ""
        if len(self._names) > ADDRESSES_MAX:
            self._names.popitem(last=False)

        # Behind a NAT, one device's connection says nothing about another's.
        for key in ((address, RefusalKind.DEVICE, ""), (address, RefusalKind.UNKNOWN_CLIENT, "")):
            client = self._clients.get(key)
            if client is not None and (is_alone or client.entry["device"] == name):
                del self._clients[key]

    def list_lasting(self, now_s: float) -> list[RefusedClientEntry]:
        """Return the clients that keep being refused, problems first and then in the order in which that began."""
        clients = sorted(self._clients.values(), key=lambda client: (is_warning(client.entry), client.first_s))
        return [*islice((client.entry for client in clients if client.is_lasting(now_s)), LISTED_MAX)]
