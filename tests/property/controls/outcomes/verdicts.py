"""What the oracle is given, and what it can find."""

from enum import StrEnum
from typing import NamedTuple


class Circumstances(NamedTuple):
    """The truth about the way between the server and a machine."""

    is_reachable: bool
    is_known_dead: bool
    """Whether a last will has said so, or a call would fail."""
    is_absence_hidden: bool
    """Whether a device that has a will is away, and no will is due."""
    stores_rows: bool
    can_write: bool
    """Whether the server has power and space on its disk."""
    is_state_known: bool
    """Whether the device has reported its relay since it connected, and with a plausible time."""
    was_reported_off: bool
    is_power_unsteady: bool


class Fault(StrEnum):
    TOO_HIGH = "it ran on above its limit"
    TOO_LOW = "it stood still below its limit, although nothing was broken"
    STAYED_OFF = "it stayed off after its device had returned, although an alarm wanted it on"
    RAN_DRY = "it ran dry"
    RAN_TOO_LONG = "alarms ran it for longer than set_for"
    OFF_DID_NOT_HOLD = "it ran on against Off"
    STARTED_AGAINST_OFF = "the server started it against Off"
    STARTED_AGAINST_BUTTON = "the server started it after a stop at its button"
    STARTED_FOR_A_LOST_ON = "the server started it again for a person's On"
    STARTED_FOR_NOBODY = "the server started it, although neither a person nor an alarm wanted that"
    SENT_AGAIN = "it got a confirmed value more than once for each return"
    CONFIRMED_WHILE_DEAD = "its card said Confirmed, although its device was known to be dead"
    NOBODY_WAS_TOLD = "nobody was told in time"
    TOO_MANY_STARTS = "it was started more often than there were reasons"
    TOO_MANY_COMMANDS = "it got commands although nothing had changed"
    TOO_MANY_MESSAGES = "a person got a message without a new reason"


class Excuse(StrEnum):
    """The unwanted starts that no message can distinguish from wanted ones. They are counted."""

    HIDDEN_PRESS = "starts after a press that looked like a boot"
    EARLY_REPEAT = "starts by a repeat of an On whose loss was not known yet"
