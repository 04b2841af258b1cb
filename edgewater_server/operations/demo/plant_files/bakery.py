"""The job that runs on the server. It derives two tables from the readings of all ovens.

edgewater query "FROM energy ORDER BY hour DESC LIMIT 6"
edgewater query "FROM batches ORDER BY ts DESC LIMIT 6"
"""

from typing import Any

from edgewater import Job

job = Job("bakery")

# A stored table always equals its query, also after late or corrected readings.
job.sql(
    "energy",
    """
    SELECT device, window_start AS hour, mean * covered_s / 3600 AS kwh
    FROM time_weighted_avg((FROM readings WHERE name = 'power'), '1 hour', max_gap := INTERVAL '5 min')
    """,
    stored=True,
)


@job.step(stream="readings", table="batches", key="device", state={"start": None, "peak": 0.0})
def detect_batches(row: dict[str, Any], state: dict[str, Any]) -> dict[str, Any] | None:
    """Return a row for each batch, which lasts from when an oven passes 150 °C until it falls below 130 °C."""
    if row["name"] != "temperature":
        return None
    if row["value"] > 150:
        state["start"] = state["start"] or row["ts"]
        state["peak"] = max(state["peak"], row["value"])
    elif row["value"] < 130 and state["start"]:
        batch = {"minutes": round((row["ts"] - state["start"]).total_seconds() / 60), "peak": state["peak"]}
        state.update(start=None, peak=0.0)
        return batch
    return None
