"""Measure for how long the workers have not stored what has arrived, so that no alarm could stop a machine.

The time counts from the service's start at the earliest. After `expires`, the sender withholds the repeats and retries
of a control with `repeat`, except for `force` and off, so that the device's own timer runs out.
"""

from edgewater_server.alarms.silence.ingest_status import IngestStatus


class WorkerProgress:
    """Follows the workers' offsets. Unlike `committed_until`, it ignores brokers that are down. Times are monotonic."""

    def __init__(self, now_s: float) -> None:
        self.up_to_date_s = now_s
        """The latest time whose rows are known to be stored, or else the start of the service."""
        self.hold_s = 0.0
        """For how long mappings may hold rows. `up_to_date_s` covers only those that the log had."""
        self._sampled_s = now_s
        self._ends: dict[int, float] = {}

    def note_status(self, document: IngestStatus, now_s: float) -> None:
        """Advance once the workers have reached the log's earlier ends. Busy ones never reach the present ends."""
        self.hold_s = document.get("hold_s", 0.0)
        offsets: dict[int, float] = {}
        ends: dict[int, float] = {}
        for number, partition in document["partitions"].items():
            if partition["offset"] is None or partition["end"] is None:
                return
            offsets[number] = partition["offset"]
            ends[number] = partition["end"]
        if not ends:
            return  # No worker runs.

        if all(offset >= min(ends[number], self._ends.get(number, 0)) for number, offset in offsets.items()):
            # A worker that hangs, or cannot write its status, reports no lag.
            reported_s = now_s - document.get("workers_age_s", 0.0)
            has_caught_up = all(offset >= ends[number] for number, offset in offsets.items())
            self.up_to_date_s = max(self.up_to_date_s, reported_s if has_caught_up else self._sampled_s)
            self._sampled_s = reported_s
            self._ends = ends
