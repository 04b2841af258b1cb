"""Thin a device's fixes to a track that a browser can draw.

Guarantees: each point is one of the fixes, and the first and the last are among them. A longitude may be shifted by
whole turns, so that a line across the antimeridian does not go round the world.
"""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

__all__ = ["Track", "build_track"]

GAP_MIN_S = 600
GAP_INTERVALS = 3

Track = list[list[tuple[float, float, float]]]
"""The parts between the gaps. Each point has a latitude, a longitude and a Unix time."""


def build_track(fixes: pa.Table, points_max: int) -> Track:
    """Return up to `points_max` of `fixes`, which have `latitude`, `longitude`, and `at_us` in ascending order."""
    if not len(fixes):
        return []

    distances = _measure_steps(fixes)
    starts = _find_gaps(fixes, distances, points_max // 4)
    indexes = {0, len(fixes) - 1, *starts, *(start - 1 for start in starts)}
    if len(fixes) <= points_max:
        indexes.update(range(len(fixes)))
    else:
        indexes.update(_spread_points(distances, points_max - len(indexes)))

    track: Track = []
    ordered = sorted(indexes)
    points = fixes.take(ordered).to_pylist()
    longitude = points[0]["longitude"]
    for index, point in zip(ordered, points, strict=True):
        if not track or index in starts:
            track.append([])
        longitude = _shift_longitude(point["longitude"], longitude)
        track[-1].append((point["latitude"], longitude, point["at_us"] / 1e6))
    return track


def _shift_longitude(longitude: float, near: float) -> float:
    """Return the same meridian, within half a turn of `near`."""
    return longitude + 360 * round((near - longitude) / 360)


def _subtract_previous(column: pa.ChunkedArray) -> pa.Array:
    return pc.pairwise_diff(column.combine_chunks()).fill_null(0)


def _measure_steps(fixes: pa.Table) -> pa.Array:
    """Return how far each fix is from the one before it. Degrees are exact enough to choose points."""
    north = pc.abs(_subtract_previous(fixes["latitude"]))
    east = pc.abs(_subtract_previous(fixes["longitude"]))
    return pc.add(north, pc.min_element_wise(east, pc.subtract(360, east)))


def _find_gaps(fixes: pa.Table, distances: pa.Array, count_max: int) -> set[int]:
    """Return the index of the fix after each gap. Of too many gaps, take those across which the device moved most."""
    pauses_us = _subtract_previous(fixes["at_us"])
    usual_us = pc.quantile(pauses_us.filter(pc.greater(pauses_us, 0)), interpolation="lower")[0].as_py() or 0
    gaps = pc.indices_nonzero(pc.greater(pauses_us, max(GAP_MIN_S * 1_000_000, GAP_INTERVALS * usual_us)))
    widest_first = pc.array_sort_indices(distances.take(gaps), order="descending")
    return set(gaps.take(widest_first[:count_max]).to_pylist())


def _spread_points(distances: pa.Array, count: int) -> list[int]:
    """Return up to `count` indexes.

    Half are spread by distance, so that a short trip between long stops keeps its shape. The others are spread by
    number, so that one wild fix cannot take all of them.
    """
    half = count // 2
    indexes = [len(distances) * part // half for part in range(half)]
    travelled = pc.cumulative_sum(distances)
    if total := travelled[-1].as_py():
        stages = pc.floor(pc.multiply(pc.divide(travelled, total), half))
        indexes += pc.indices_nonzero(pc.pairwise_diff(stages).fill_null(0)).to_pylist()
    return indexes
