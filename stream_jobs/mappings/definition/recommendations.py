"""The keys with which one mapping covers a whole system, including its switchings and availability.

The guide and `mapping learn` give these keys. They are not the presets' defaults, because an existing mapping must not
begin to read topics that another one may read already.
"""

from __future__ import annotations

from dataclasses import dataclass

__all__ = ["RECOMMENDATIONS", "SHELLY_STATUS_TOPICS", "Recommendation"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Recommendation:
    """The recommended keys for a preset, at the system's default topics."""

    topics: tuple[str, ...]
    ends_offline: tuple[str, ...]
    ignore_topics: tuple[str, ...] = ()


RECOMMENDATIONS = {
    "zigbee2mqtt": Recommendation(topics=("zigbee2mqtt/#",), ends_offline=("power",)),
    # RESULT repeats each POWER message.
    "tasmota": Recommendation(
        topics=("tele/#", "stat/#"), ignore_topics=("stat/#/RESULT",), ends_offline=("ENERGY.Power*",)
    ),
    "shelly": Recommendation(topics=("+/events/rpc", "+/online"), ends_offline=("*power",)),
    "shelly1": Recommendation(topics=("shellies/#",), ends_offline=("*power",)),
    "esphome": Recommendation(topics=("+/+/+/state", "+/+/+/+/state", "+/status"), ends_offline=("*power",)),
    "victron": Recommendation(topics=("N/#",), ends_offline=("*Power",)),
}
"""Maps a preset's name to its recommendation. The other presets need no further keys."""

SHELLY_STATUS_TOPICS = ("+/status/+", "+/online")
"""The topics for Shelly devices whose RPC notifications are off. Both sources have the same values."""
