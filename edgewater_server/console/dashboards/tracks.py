"""Thin a device's fixes to a track that a browser can draw.

Guarantees: each point is one of the fixes, and the first and the last that are not wild are among them. A longitude
may be shifted by whole turns, so that a line across the antimeridian does not go round the world.

A *jump* is a leg that is both longer than JUMP_KM and faster than JUMP_KM_PER_H. Up to WILD_FIXES_MAX fixes in a row
are *wild*, as with a wrong sign, if they have a jump on each side and there is none between their neighbours. So are
as many at an end of the track, if a jump parts them from a longer stretch. Wild fixes are left out. The job in
docs/jobs.md has the same limits for a jump.
"""

import math
from itertools import pairwise

import pyarrow as pa
import pyarrow.compute as pc

GAP_MIN_S = 600
GAP_INTERVALS = 3
JUMP_KM = 50
"""Speed alone is no evidence: the fixes of a buffered trip may all have the time of their arrival."""
JUMP_KM_PER_H = 1200
WILD_FIXES_MAX = 5
_EARTH_RADIUS_KM = 6371
_HOUR_US = 3_600_000_000

Track = list[list[tuple[float, float, float]]]
"""The parts between the gaps. Each point has a latitude, a longitude and a Unix time."""


def build_track(fixes: pa.Table, points_max: int) -> Track:
    """Return up to `points_max` of `fixes`, which have `latitude`, `longitude`, and `at_us` in ascending order."""
    if not len(fixes):
        return []

    fixes = _drop_wild_fixes(fixes)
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


def _drop_wild_fixes(fixes: pa.Table) -> pa.Table:
    is_jump = _mark_jumps(fixes[:-1], fixes[1:])
    if not is_jump.true_count:
        return fixes

    is_kept = [True] * len(fixes)
    for before, length in sorted(_find_detours(fixes, is_jump).items()):
        # Good fixes between two wild ones look wild too, so a detour must start from a fix that stays.
        if is_kept[before]:
            is_kept[before + 1 : before + 1 + length] = [False] * length
    return _drop_wild_ends(fixes.filter(is_kept))


def _find_detours(fixes: pa.Table, is_jump: pa.Array) -> dict[int, int]:
    """Return the number of fixes in the shortest impossible detour, by the index of the fix before it."""
    lengths: dict[int, int] = {}
    # A detour must be less than half of the track. Otherwise the rest may be what is wild.
    length_max = min(WILD_FIXES_MAX, (len(fixes) - 1) // 2)
    for length in range(1, length_max + 1):
        befores = pc.indices_nonzero(pc.and_(is_jump[:-length], is_jump[length:]))
        if not len(befores):
            continue
        has_moved = _mark_jumps(fixes.take(befores), fixes.take(pc.add(befores, length + 1)))
        for before in befores.filter(pc.invert(has_moved)).to_pylist():
            lengths.setdefault(before, length)
    return lengths


def _drop_wild_ends(fixes: pa.Table) -> pa.Table:
    after_jumps = pc.add(pc.indices_nonzero(_mark_jumps(fixes[:-1], fixes[1:])), 1).to_pylist()
    stretches = [(start, end) for start, end in pairwise([0, *after_jumps, len(fixes)]) if end - start > WILD_FIXES_MAX]
    if not stretches:
        return fixes

    (start, _), (_, end) = stretches[0], stretches[-1]
    if len(fixes) - end <= WILD_FIXES_MAX:
        fixes = fixes[:end]
    return fixes[start:] if start <= WILD_FIXES_MAX else fixes


def _mark_jumps(starts: pa.Table, ends: pa.Table) -> pa.Array:
    """Return whether the leg from each start to its end is a jump."""
    km = _measure_km(starts, ends)
    reach_km = pc.multiply(pc.subtract(ends["at_us"], starts["at_us"]), JUMP_KM_PER_H / _HOUR_US)
    return pc.and_(pc.greater(km, JUMP_KM), pc.greater(km, reach_km)).combine_chunks()


def _measure_km(starts: pa.Table, ends: pa.Table) -> pa.ChunkedArray:
    """Return the great-circle distances, by the haversine formula."""
    north = _haversine(pc.subtract(ends["latitude"], starts["latitude"]))
    east = _haversine(pc.subtract(ends["longitude"], starts["longitude"]))
    narrowing = pc.multiply(_cosine(starts["latitude"]), _cosine(ends["latitude"]))
    # Rounding can exceed 1 for opposite points of the globe.
    haversine = pc.min_element_wise(pc.add(north, pc.multiply(narrowing, east)), 1.0)
    return pc.multiply(pc.asin(pc.sqrt(haversine)), 2 * _EARTH_RADIUS_KM)


def _cosine(degrees: pa.ChunkedArray) -> pa.ChunkedArray:
    return pc.cos(pc.multiply(degrees, math.pi / 180))


def _haversine(degrees: pa.ChunkedArray) -> pa.ChunkedArray:
    return pc.divide(pc.subtract(1.0, _cosine(degrees)), 2.0)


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
    number, so that a few jumps cannot take all of them.
    """
    half = count // 2
    indexes = [len(distances) * part // half for part in range(half)]
    travelled = pc.cumulative_sum(distances)
    if total := travelled[-1].as_py():
        stages = pc.floor(pc.multiply(pc.divide(travelled, total), half))
        indexes += pc.indices_nonzero(pc.pairwise_diff(stages).fill_null(0)).to_pylist()
    return indexes
