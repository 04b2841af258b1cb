"""Compare the times in live messages with their arrival. Retained and recorded messages may have any age."""

from collections.abc import Mapping as Map
from collections.abc import Sequence

from edgewater.text.units import format_duration

from .drafts import Draft
from .samples import Finding, Keys, Sample, SampledMessage, list_some
from .tables import parse_table
from .tracing import decode_samples

_OFFSET_MAX_US = 120_000_000
_OTHER_ZONE = "Asia/Tokyo"
_REPEATING_PRESETS = ("zigbee2mqtt", "zwave")
"""These gateways publish cached values again with their old times, which says nothing about a clock."""


def check_clocks(draft: Draft, arrivals_us: Map[SampledMessage, int], now_us: int) -> None:
    """Ask about the devices whose times are off."""
    if not arrivals_us:
        return

    for table, findings in zip(draft.tables, draft.findings, strict=True):
        offsets_us = _measure_offsets_us(table, draft.samples, arrivals_us, now_us)
        zoned_offsets_us = _measure_offsets_us(table | {"timezone": _OTHER_ZONE}, draft.samples, arrivals_us, now_us)

        descriptions = []
        is_local = False
        for device, offset_us in offsets_us.items():
            may_be_repeated = offset_us < 0 and table.get("preset") in _REPEATING_PRESETS
            if abs(offset_us) > _OFFSET_MAX_US and not may_be_repeated:
                duration = format_duration(round(abs(offset_us) / 60_000_000) * 60)
                descriptions.append(f"{device} ({duration} {'ahead' if offset_us > 0 else 'behind'})")
                is_local |= zoned_offsets_us.get(device) != offset_us
        if not descriptions:
            continue

        problem = f"the times of {list_some(descriptions)} differ from this machine's clock"
        remedy = 'set timezone = "Europe/Vienna" or yours' if is_local else "set the clock that is wrong"
        text = f"{problem}; is that their true time? If not, {remedy}"
        findings.append(Finding("question", text, ({"time": "", "time_format": ""},)))


def _measure_offsets_us(
    table: Keys, samples: Sequence[Sample], arrivals_us: Map[SampledMessage, int], now_us: int
) -> dict[str, int]:
    """Return how far each device's times are ahead. The closest one counts, as others may be backlog or forecasts."""
    offsets_us: dict[str, int] = {}
    rows_by_sample, _ = decode_samples(parse_table(table), samples, now_us)
    for sample, rows in zip(samples, rows_by_sample, strict=True):
        arrival_us = arrivals_us.get(SampledMessage(sample.topic, sample.payload))
        for row in rows:
            if arrival_us is not None and row.time_us is not None:
                offset_us = row.time_us - arrival_us
                offsets_us[row.device] = min(offset_us, offsets_us.get(row.device, offset_us), key=abs)
    return offsets_us
