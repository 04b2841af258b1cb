"""Compute a map: where the selected devices are now, their open alarms, and their tracks in the time range.

Limits: MARKERS_MAX devices, those with alarms first, and tracks for LINES_MAX of them. A track has TRACK_POINTS_MAX
points, and all together PANEL_POINTS_MAX. They are chosen from at most FIXES_MAX fixes; a track that would exceed that
is left out, with a note.
"""

import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from edgewater.errors import quote_value
from edgewater.protocol.streams import READINGS
from edgewater_server.alarms.tracking.table import remove_start_time
from lake.devices.selector import Selector
from lake.planner.expired_rows import find_complete_from_s, format_local_time
from lake.snapshots.internal_snapshot import InternalSnapshot

from .current_values import LIMITS, query_open_alarms
from .document import LINES_MAX, MapPanel
from .fleet import Fleet
from .histories import Histories
from .positions import Position, PositionReader, parse_position
from .tracks import Track, build_track

MARKERS_MAX = 1000
MARKER_ALARMS_MAX = 3
TRACK_POINTS_MAX = 2000
PANEL_POINTS_MAX = 8000
FIXES_MAX = 2_000_000


class _Tracks(NamedTuple):
    by_device: dict[str, Track]
    left_out: int


def read_map_panel(
    snapshot: InternalSnapshot,
    fleet: Fleet,
    selector: Selector,
    histories: Histories,
    span: tuple[int, int],
    panel: MapPanel,
) -> dict[str, Any]:
    """Return the markers and the tracks. A device without a fix is placed by the registry's `position`."""
    reader = PositionReader(snapshot, panel.latitude, panel.longitude, replace(LIMITS, started_s=time.monotonic()))
    alarms = _group_alarms(snapshot, fleet)
    ranks = {device: rank for rank, device in enumerate(alarms)}
    devices = sorted(fleet.select(selector), key=lambda device: ranks.get(device, len(ranks)))

    current = [device for device in devices if device in selector.devices or not fleet.is_retired(device)]
    fixes = reader.query_latest(current)
    positions: dict[str, Position] = {}
    for device in current:
        if position := fixes.get(device) or parse_position(fleet.get_position(device)):
            positions[device] = position

    markers = [
        {
            "device": device,
            "label": fleet.get_label(device),
            **position._asdict(),
            "open_alarms": alarms.get(device, [])[:MARKER_ALARMS_MAX],
        }
        for device, position in list(positions.items())[:MARKERS_MAX]
    ]
    tracks = _Tracks({}, 0)
    if panel.tracks:
        key = "tracks", panel.latitude, panel.longitude, tuple(devices)
        tracks = histories.reuse(key, partial(_query_tracks, reader, devices, span), (READINGS,), devices, lookback_s=0)

    unplaced = [device for device in current if device not in positions]
    notes = [
        fleet.explain(panel.selection) if fleet.visible is None else "",
        _explain_unplaced(len(unplaced), len(alarms.keys() & unplaced)) if markers else "",
        _explain_empty(panel) if current and not markers and fleet.visible is None else "",
        _explain_left_out(tracks),
        _explain_expired(snapshot, span[0]) if panel.tracks and fixes else "",
    ]
    return {
        "markers": markers,
        "tracks": [
            {"device": device, "label": fleet.get_label(device), "parts": track}
            for device, track in tracks.by_device.items()
        ],
        "more": len(positions) - len(markers),
        "note": " ".join(filter(None, notes)),
    }


def _group_alarms(snapshot: InternalSnapshot, fleet: Fleet) -> dict[str, list[dict[str, Any]]]:
    """Return the open alarms by device. Critical ones come first, and so do their devices."""
    alarms = defaultdict(list)
    for alarm in query_open_alarms(snapshot, fleet.visible):
        text = alarm["text"] and remove_start_time(alarm["text"])
        alarms[alarm["device"]].append({"severity": alarm["severity"], "rule": alarm["rule"], "text": text})
    return dict(alarms)


def _query_tracks(reader: PositionReader, devices: Sequence[str], span: tuple[int, int]) -> _Tracks:
    counts = reader.count_readings(devices, span)
    chosen: list[str] = []
    fixes_left = FIXES_MAX
    for device in devices:
        if device in counts and len(chosen) < LINES_MAX and counts[device].total <= fixes_left:
            chosen.append(device)
            fixes_left -= counts[device].total

    tracks = {}
    for device in chosen:
        points_max = min(TRACK_POINTS_MAX, PANEL_POINTS_MAX // len(chosen))
        if track := build_track(reader.query_fixes(device, counts[device]), points_max):
            tracks[device] = track
    return _Tracks(tracks, len(counts) - len(chosen))


def _explain_unplaced(count: int, alarm_count: int) -> str:
    if not count:
        return ""
    subject = "1 device has" if count == 1 else f"{count:,} devices have"
    return f"{subject} no position" + (f" ({alarm_count:,} with an open alarm)." if alarm_count else ".")


def _explain_empty(panel: MapPanel) -> str:
    return (
        f"A device needs the readings {quote_value(panel.latitude)} and {quote_value(panel.longitude)} in degrees, "
        "or a position such as 48.137,11.575 in the registry."
    )


def _explain_left_out(tracks: _Tracks) -> str:
    if not tracks.left_out:
        return ""
    subject = "1 track is" if tracks.left_out == 1 else f"{tracks.left_out:,} tracks are"
    if len(tracks.by_device) == LINES_MAX:
        return f"{subject} left out; select fewer devices."
    return (
        f"{subject} left out, because a map reads up to {FIXES_MAX:,} fixes; choose a shorter range or fewer devices."
    )


def _explain_expired(snapshot: InternalSnapshot, start_s: int) -> str:
    complete_from_s = find_complete_from_s(snapshot, READINGS)
    if start_s >= complete_from_s:
        return ""
    return f"Positions before {format_local_time(snapshot, complete_from_s)} have expired, and may be missing."
