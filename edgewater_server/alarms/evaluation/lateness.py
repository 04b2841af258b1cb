"""Say how late a row may be by design: a metered device sends at intervals, and a final table waits for its window."""

from collections.abc import Iterable, Mapping

from edgewater.errors import RejectError
from edgewater.protocol.names import get_gateway
from edgewater_server.status.device_stats import DevicePresence
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.jobs.final_definitions import get_final_s, plan_final_table

MARGIN_S = 60.0
"""The time that connecting, sending and writing may add to a delay."""

SendIntervals = Mapping[str, float]
"""The `send_interval_s` of each device that has one."""


def update_send_intervals(send_intervals: dict[str, float], devices: Iterable[DevicePresence]) -> None:
    """Note the intervals of `devices`. The others keep theirs, since a bridge that restarts may not list them."""
    for device in devices:
        if interval_s := device.get("send_interval_s"):
            send_intervals[device["device"]] = interval_s
        else:
            send_intervals.pop(device["device"], None)


def get_send_interval_s(send_intervals: SendIntervals, device: str) -> float:
    """Return the time for which a device, or its gateway, collects rows before it sends them."""
    return send_intervals.get(get_gateway(device) or device, 0.0)


def add_margin_s(delay_s: float) -> float:
    """Return how late a row with this planned delay may be. A row without one gets no margin."""
    return delay_s + MARGIN_S if delay_s else 0.0


def find_table_delay_s(snapshot: InternalSnapshot, table: str) -> float:
    """Return the time from the start of a window until it is in `table`, if that is or reads a final table, or 0."""
    entries = {entry.name: entry for entry in snapshot.catalog if entry.kind != "paused"}

    def find_delay_s(name: str) -> float:
        entry = entries.pop(name, None)  # A step may read the table that it writes.
        if entry is None:
            return 0.0
        if entry.kind != "final":
            return max(map(find_delay_s, entry.reads), default=0.0)
        try:
            window_s = plan_final_table(snapshot, entry).window.length_us / 1e6
        except RejectError:
            window_s = 0.0  # The table gets no rows then, and its job reports why.
        return window_s + get_final_s(entry)

    return find_delay_s(table.lower())
