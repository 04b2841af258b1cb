"""Follow which mappings cannot hear their devices, so that alarms do not blame those devices for their silence.

The mapping service keeps these times itself, because the alarm service may be stopped during an outage.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from edgewater.status.ingest import BRIEF_OUTAGE_S, MappingStatus

from .decoders.batches import find_decoder_problem
from .definition.rules import Mapping


def add_decoder_outages(status: MappingStatus, mappings: Iterable[Mapping]) -> None:
    """Mark the mappings whose decoders cannot be loaded. These regular checks also load a corrected file."""
    decoders = {mapping.name: mapping.decoders for mapping in mappings}
    for entry in status.mappings:
        if problem := find_decoder_problem(decoders[entry["mapping"]]):
            entry["outage"] = entry["outage"] or "its decoder or schema cannot be loaded"
            entry["problem"] = f"stores nothing, because its {problem}; its messages wait until you correct that"


@dataclass(slots=True)
class _OutageTimes:
    began_s: float | None = None
    """When the current outage began."""
    ended_s: float | None = None
    """When the last outage that was not brief ended."""

    def update(self, now_s: float, *, is_out: bool) -> None:
        if is_out and self.began_s is None:
            self.began_s = now_s
        elif not is_out and self.began_s is not None:
            if now_s - self.began_s > BRIEF_OUTAGE_S:
                self.ended_s = now_s
            self.began_s = None


class MappingOutages:
    """The outages of one service's mappings."""

    def __init__(self) -> None:
        self._times: dict[str, _OutageTimes] = {}

    def add_to_status(self, status: MappingStatus, now_s: float) -> None:
        """Set `recovered_ago_s` in the entry of each mapping, from its `outage`. `now_s` is a monotonic time."""
        previous, self._times = self._times, {}
        for entry in status.mappings:
            name = entry["mapping"]
            times = self._times[name] = previous.get(name) or _OutageTimes()
            times.update(now_s, is_out=bool(entry["outage"]))
            if times.ended_s is not None:
                entry["recovered_ago_s"] = round(now_s - times.ended_s, 1)
