"""Find the devices that have begun to cause dead letters during a rollout.

The controller watches the lake's transaction log, and runs `dead_letter_reader.py` when the table has changed.

Guarantees: no rollout waits for this. While the lake cannot be read, the last summary stays in use.

Limits: reading takes at most a tenth of the time. Dead letters that are read after a rollout has ended have no effect.
"""

import asyncio
import logging
import math
import time
from collections.abc import Mapping, Sequence

import msgspec

from edgewater.errors import EdgewaterError
from edgewater.system.pacing import compute_period_s
from lake.devices.registry_version import RegistryVersionReader

from .reader_process import run_reader

_READER = "edgewater_server.fleet.controller.dead_letter_reader"
_RETRY_S = 10.0

log = logging.getLogger("edgewater.controller")


class DeadLetterSummary(msgspec.Struct, frozen=True):
    """For the start of each stage, the devices with new dead letters since then, and the reason of the latest."""

    reasons: dict[float, dict[str, str]] = {}

    def get_reasons(self, since: float) -> Mapping[str, str]:
        return self.reasons.get(since, {})


class DeadLetterWatcher:
    """Reads the dead letters of the lake at `location`."""

    def __init__(self, location: str) -> None:
        self._location = location
        self._versions = RegistryVersionReader(location)
        self._version: int | None = None
        self._read_at_s = -math.inf
        self._problem = ""

    async def read_if_changed(self, stage_starts: Sequence[float]) -> DeadLetterSummary | None:
        """Return a new summary, or None if there is no stage, nothing has changed, or the lake cannot be read."""
        started_s = time.monotonic()
        if not stage_starts or started_s < self._read_at_s:
            return None

        try:
            version = await asyncio.to_thread(self._versions.poll_table_version, "dead_letters")
            if version == self._version:
                return None
            summary = await run_reader(_READER, [self._location, *map(repr, stage_starts)], DeadLetterSummary)
        except (EdgewaterError, OSError) as error:
            if str(error) != self._problem:
                log.warning("rollouts go on without looking at dead letters, which cannot be read: %s", error)
            self._problem = str(error)
            self._read_at_s = time.monotonic() + _RETRY_S
            return None

        self._version = version
        self._problem = ""
        self._read_at_s = started_s + compute_period_s(time.monotonic() - started_s)
        return summary
