"""Parse the colours that a user has chosen for the states of a reading: `mode.colors=RUN:green,JAM:red`."""

from collections.abc import Mapping

from edgewater.errors import RejectError, quote_value
from lake.devices.reading_settings import get_reading_setting

COLOURS = ("green", "yellow", "orange", "red", "blue", "teal", "purple", "pink", "brown", "grey")
"""The console has a light and a dark shade of each."""


def parse_state_colours(text: str) -> dict[str, str]:
    """Return the colour of each state, both in lower case. Raise RejectError if the text is invalid."""
    colours: dict[str, str] = {}
    for pair in text.split(","):
        state, _, colour = (part.strip() for part in pair.lower().rpartition(":"))
        if colour == "gray":
            colour = "grey"

        if not state:
            raise RejectError(f"{quote_value(pair)} is not a state with its colour; write RUN:green,JAM:red")
        if colour not in COLOURS:
            raise RejectError(f"there is no colour {quote_value(colour)}; choose from {', '.join(COLOURS)}")
        if colours.setdefault(state, colour) != colour:
            raise RejectError(f"the state {quote_value(state)} has two colours; keep one")
    return colours


def get_state_colours(values: Mapping[str, str], stream: str, reading: str) -> dict[str, str]:
    """Return the chosen colours of a reading or column from a device's registry values."""
    text = get_reading_setting(values, stream, reading, "colors")
    if not text:
        return {}

    try:
        return parse_state_colours(text)
    except RejectError:
        return {}  # A user's own transaction can append any text to the registry. The default colours then apply.
