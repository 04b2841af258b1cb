"""Apply the rules of `failover.py` and `group_lake.py` to the groups of workers and engines, which Faust divides.

Faust's metadata is a JSON object, and its assignment a compressed one. Each gets further keys, which Faust ignores.
"""

import json
import zlib
from typing import Any

from stream_jobs.failover import LinkWatchdog, decode_report, select_able_members
from stream_jobs.group_lake import GroupLake, find_refusals
from stream_jobs.lake_probe import LakeProbe

_LINKS = "edgewater_links"
_HAS_PARTNER = "edgewater_has_partner"
_REFUSAL = "edgewater_refusal"


class FailoverAssignor:
    """Wraps Faust's `assignor`, and gives no partitions to members that yield or have another lake.

    A member without a `probe` never yields, and one without a `lake` is never refused.
    """

    def __init__(self, assignor: Any, probe: LakeProbe | None, lake: GroupLake | None = None) -> None:
        self._assignor = assignor
        self._probe = probe
        self.watchdog = LinkWatchdog(self._measure_failures)
        self._has_partner = False
        self._lake = lake
        self.refusal = ""
        """Why the group's leader has refused this member's lake, or ""."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._assignor, name)

    def _measure_failures(self) -> dict[str, float]:
        return {} if self._probe is None else self._probe.measure_failures(has_partner=self._has_partner)

    def metadata(self, topics: set[str]) -> Any:
        metadata = self._assignor.metadata(topics)
        metadata.user_data = _add_key(metadata.user_data, _LINKS, self.watchdog.announce().encode().decode())
        if self._lake is not None:
            metadata.user_data = self._lake.add_to(metadata.user_data)
        return metadata

    def assign(self, cluster: Any, member_metadata: Any) -> Any:
        refusals = find_refusals({member: metadata.user_data for member, metadata in member_metadata.items()})
        reports = {
            member: decode_report(json.loads(metadata.user_data).get(_LINKS, "").encode())
            for member, metadata in member_metadata.items()
            if member not in refusals
        }
        for member in member_metadata.keys() - select_able_members(reports):
            member_metadata[member].subscription = []

        assignments = self._assignor.assign(cluster, member_metadata)
        for member, assignment in assignments.items():
            document = _add_key(zlib.decompress(assignment.user_data), _HAS_PARTNER, len(reports) > 1)
            assignment.user_data = zlib.compress(_add_key(document, _REFUSAL, refusals.get(member, "")))
        return assignments

    def on_assignment(self, assignment: Any) -> None:
        self._assignor.on_assignment(assignment)
        document = json.loads(zlib.decompress(assignment.user_data))
        self._has_partner = document.get(_HAS_PARTNER, False)
        self.refusal = document.get(_REFUSAL, "")
        if self._lake is not None:
            self._lake.is_admitted = not self.refusal


def _add_key(document: bytes, key: str, value: object) -> bytes:
    return json.dumps(json.loads(document) | {key: value}).encode()
