"""The operations of a scenario. Times are true seconds since its start, whatever the server's clock says."""

from dataclasses import dataclass, fields
from datetime import UTC, datetime
from typing import Literal

START = datetime(2030, 1, 7, tzinfo=UTC)
"""The midnight at which each scenario starts."""
DEVICES = ("pump", "door", "tank", "mixer", "oven", "kiln")
OWN_CLOCKS = ("oven", "kiln")
"""The devices whose clocks keep the true time when the server's clock is stepped. The others follow the server."""
GATEWAYS = ("barn", "shed")
CHILDREN = ("barn~cow", "barn~pig", "shed~saw")
"""These and the GATEWAYS occur only in the scenarios of `remote_sites`."""
ADDRESSES = {
    "hook": ("http://a.example", "http://b.example", "http://c.example"),
    "shift": ("anna@plant.example", "ben@plant.example", "cleo@plant.example"),
}
RECEIVER_OF = {address: name for name, addresses in ADDRESSES.items() for address in addresses}
WITNESS = "witness"
"""A receiver of every rule that always works. It shows the events of the service."""
RISE = 30
LATEST_ABOVE = 75
PERIOD_S = 205
"""The `within` of a rise, and the `ends_after` of a table's rule."""
ROW_KINDS = ("rise", "latest", "table")
Behavior = Literal["works", "fails", "refuses", "hangs", "loses replies"]


@dataclass(frozen=True, repr=False)
class Rule:
    """An `[[alarms]]` entry. A limit watches the reading `heat`, and a query finds the devices with `label.due=yes`.

    The other kinds watch `heat` too: with `rises`, with a query of the view `latest`, and with `table = "readings"`.
    """

    name: str
    kind: Literal["limit", "silence", "query", "rise", "latest", "table"]
    to: tuple[str, ...] = ()
    site: str = ""
    above: int | Literal["high"] | None = None
    ends_below: int | None = None
    for_s: int = 0
    equals: tuple[int | str, ...] = ()
    is_negated: bool = False
    holds: bool | None = None
    times: tuple[int, int] | None = None
    ends_after_s: int = 0
    silent_s: int = 0
    minutes: tuple[int, int] | None = None
    """The rule's `hours`: the minutes after START at which they begin and end."""
    is_resolved: bool = False
    """Set by the oracle if `above` was "high". Writing that number in its place is an edit."""
    is_state: bool = False
    """Set by the oracle if texts count for the device."""
    is_held_by_kind: bool = False
    """Set by the oracle if `holds` comes from the registry. Writing it into the rule is an edit."""

    def __repr__(self) -> str:
        values = (
            f"{field.name}={value!r}" for field in fields(self) if (value := getattr(self, field.name)) != field.default
        )
        return f"Rule({', '.join(values)})"


@dataclass(frozen=True)
class Wait:
    seconds: int


@dataclass(frozen=True)
class Send:
    """A reading arrives. It was taken `age_s` ago; if that is negative, its timestamp is in the future."""

    device: str
    value: int | str
    age_s: int = 0
    is_imported: bool = False


@dataclass(frozen=True)
class SetRule:
    rule: Rule


@dataclass(frozen=True)
class RemoveRule:
    name: str


@dataclass(frozen=True)
class SetAddresses:
    receiver: str
    addresses: tuple[str, ...]


@dataclass(frozen=True)
class Register:
    device: str
    key: str
    value: str


@dataclass(frozen=True)
class SetSendInterval:
    """A device reports its `send_interval_s`."""

    device: str
    seconds: int


@dataclass(frozen=True)
class Close:
    """A user closes an open alarm, if there is one. `choice` picks it."""

    choice: int


@dataclass(frozen=True)
class StepClock:
    seconds: int


@dataclass(frozen=True)
class Behave:
    address: str
    behavior: Behavior


@dataclass(frozen=True)
class Run:
    """The service makes one pass, after starting if it is down. It may be killed in the middle."""

    killed: Literal["", "before its commit", "before it sends"] = ""


@dataclass(frozen=True)
class Stop:
    """The service stops between two passes."""

    is_killed: bool


Operation = (
    Wait
    | Send
    | SetRule
    | RemoveRule
    | SetAddresses
    | Register
    | SetSendInterval
    | Close
    | StepClock
    | Behave
    | Run
    | Stop
)
