"""Keep a copy of the device registry, against which targets are evaluated.

Reading the registry needs pyarrow and DuckDB, which together take 150 MB. So the controller only watches the lake's
transaction log, and runs `registry_reader.py` in a short-lived process when the registry has changed.

Guarantees: while the lake cannot be read, the last copy stays in use and `problem` says why.
"""

import asyncio
import math
import time
from collections.abc import Mapping

import msgspec

from edgewater.errors import EdgewaterError, RetryError
from edgewater.system.backoff import Backoff
from lake.devices.expectation import is_retired
from lake.devices.registry_version import RegistryVersionReader

from .reader_process import run_reader

_RETRY_S = (2.0, 60.0)
_REFRESHES_MAX = 16


class Registry(msgspec.Struct, frozen=True):
    """The values of each device that is registered or has sent rows, and the time at which devices were erased."""

    devices: dict[str, dict[str, str]] = {}
    defaults: dict[str, str] = {}
    erased_at: dict[str, float] = {}

    def get_values(self, device: str) -> Mapping[str, str]:
        return self.devices.get(device, self.defaults)

    def has_left(self, device: str, seen_at: float | None) -> bool:
        """Return True if the device is retired, or was erased and has not been seen since."""
        if is_retired(self.get_values(device)):
            return True
        if seen_at is None:
            return device in self.erased_at and device not in self.devices
        return seen_at <= self.erased_at.get(device, -math.inf)


class RegistryWatcher:
    """Reads the registry of the lake at `location`. `registry` is None until that has succeeded once."""

    def __init__(self, location: str) -> None:
        self._location = location
        self._versions = RegistryVersionReader(location)
        self._version: object = None
        self._read_at_s = self._retry_at_s = -math.inf
        self._backoff = Backoff(*_RETRY_S)
        self._lock = asyncio.Lock()
        self._refreshes: set[asyncio.Task[None]] = set()
        self.registry: Registry | None = None
        self.problem = ""

    async def refresh(self, age_max_s: float = math.inf, *, polls: bool = False) -> None:
        """Read the registry if it has changed. A device that only sends rows is no change; `age_max_s` finds it.

        With `polls`, a change in an object store may be found a minute late.
        """
        async with self._lock:
            try:
                version = await asyncio.to_thread(self._versions.read, polls=polls)
                if time.monotonic() < self._retry_at_s:
                    return
                if self.problem or version != self._version or time.monotonic() - self._read_at_s > age_max_s:
                    self.registry = await self._read()
                    self._version = version
                    self._read_at_s = time.monotonic()
                    self._backoff.reset()
                self.problem = ""
            except (EdgewaterError, OSError) as error:
                self.problem = str(error)

    async def refresh_within(self, timeout_s: float, age_max_s: float) -> None:
        """Like `refresh`, but let it go on in the background after `timeout_s`, as when an object store hangs."""
        if len(self._refreshes) < _REFRESHES_MAX:
            task = asyncio.create_task(self.refresh(age_max_s))
            self._refreshes.add(task)
            task.add_done_callback(self._refreshes.discard)
            await asyncio.wait([task], timeout=timeout_s)

    async def _read(self) -> Registry:
        try:
            return await run_reader("edgewater_server.fleet.controller.registry_reader", [self._location], Registry)
        except RetryError:
            self._retry_at_s = time.monotonic() + self._backoff.next_s()
            raise
