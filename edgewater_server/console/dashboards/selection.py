"""The devices that a dashboard, a panel or a viewer has chosen, in the three ways in which that can be written."""

from dataclasses import dataclass

from edgewater.errors import RejectError
from lake.devices.selector import ALL, Selector, parse_selector

SELECTOR_CHARACTERS_MAX = 2000


@dataclass(frozen=True, slots=True)
class Selection:
    """One `device`, one `site`, or the text of a selector in `devices`. Without any of them, all devices.

    `device` and `site` are exact, so they may contain any character.
    """

    device: str = ""
    site: str = ""
    devices: str = ""

    def __bool__(self) -> bool:
        return bool(self.device or self.site or self.devices)

    def to_selector(self) -> Selector:
        """Return the selector with the same meaning. Raise RejectError if the selection is invalid."""
        if self.device and self.site:
            raise RejectError("it selects both a device and a site; leave one out")
        if self.devices and (self.device or self.site):
            raise RejectError("`devices` cannot be combined with `device` or `site`; put all of them into `devices`")
        if len(self.devices) > SELECTOR_CHARACTERS_MAX:
            raise RejectError(
                f"the selector has {len(self.devices):,} characters, and the limit is {SELECTOR_CHARACTERS_MAX:,}; "
                "use a pattern or a label"
            )

        if self.device:
            return Selector(devices=frozenset([self.device]))
        if self.site:
            return Selector(conditions=(("site", self.site),))
        return parse_selector(self.devices) if self.devices else ALL
