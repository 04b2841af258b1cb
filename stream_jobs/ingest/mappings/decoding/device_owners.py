"""Remember which sender has each device's name, where a preset's short names do not tell senders apart. No I/O.

The first sender that gives a row keeps the short name, such as `phone`. A later one gets its full name, such as
`ben-phone`, which ends with a digest if it is taken too. All mappings of one preset share the names, so renaming or
dividing a mapping changes nothing. `owner_file.py` stores them, and `standby/shared_owners.py` passes
them to other hosts.

Limits: at most OWNERS_MAX names have an owner. Further senders get a name that has none, and may share it.
"""

import hashlib
import threading
import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple, Protocol

import msgspec

from edgewater.errors import quote_value
from edgewater.limits import DEVICE_ID_CHARACTERS_MAX
from edgewater.system.clock import Clock, SystemClock
from edgewater.text.name_patterns import make_matcher
from stream_jobs.ingest.mappings.definition.topic_patterns import to_device_name

from .time_verdicts import TimeVerdicts

OWNERS_MAX = 100_000
_DIGEST_CHARACTERS = 8


class PresetSender(NamedTuple):
    preset: str
    identity: str
    short_name: str


class DeviceOwner(msgspec.Struct, frozen=True, array_like=True, gc=False):
    preset: str
    identity: str
    short_name: str
    device: str
    since_us: int

    @property
    def sender(self) -> PresetSender:
        return PresetSender(self.preset, self.identity, self.short_name)

    @property
    def seniority(self) -> tuple[int, str, str]:
        """Of two owners that contradict each other, every process keeps the one with the lower value."""
        return self.since_us, self.identity, self.device


def list_full_names(identity: str) -> tuple[str, str]:
    """Return a sender's full name, and the one that it gets if that is taken too."""
    full_name = to_device_name(identity.replace("/", "-"))
    digest = hashlib.sha256(identity.encode("utf-8", "backslashreplace")).hexdigest()[:_DIGEST_CHARACTERS]
    return full_name, f"{full_name[: DEVICE_ID_CHARACTERS_MAX - _DIGEST_CHARACTERS - 1]}-{digest}"


class _NameCache(Protocol):
    def drop_device(self, device: str) -> None: ...


class DeviceOwners:
    """The owners that one process knows. It is thread-safe.

    Attributes:
        version: Grows with every change of the owners.
        verdicts: What is known of the devices' clocks. It is stored, shared and forgotten along with their names.
    """

    def __init__(
        self,
        owners: Iterable[DeviceOwner] = (),
        alert: Callable[[str], None] = lambda _: None,
        clock: Clock | None = None,
    ) -> None:
        self.version = 0
        self._caches: weakref.WeakSet[_NameCache] = weakref.WeakSet()
        self._alert = alert
        self._clock = clock or SystemClock()
        self._lock = threading.RLock()
        self._by_device: dict[tuple[str, str], DeviceOwner] = {}
        self._by_sender: dict[PresetSender, DeviceOwner] = {}
        self._forgotten_us: list[dict[str, int]] = []
        self._deleted_us: Mapping[str, int] = {}
        self._deletions: list[tuple[Callable[[str], object], int]] = []
        self._is_full = False
        self.verdicts = TimeVerdicts(self._is_forgotten_at, alert)
        self.adopt(owners)

    def add_cache(self, cache: _NameCache) -> None:
        """Tell `cache` whenever a name is freed, for as long as it exists."""
        with self._lock:
            self._caches.add(cache)

    def find_device(self, sender: PresetSender) -> str:
        """Return the device that the sender has, or would get now."""
        if (owner := self._by_sender.get(sender)) is not None:
            return owner.device
        if (sender.preset, sender.short_name) not in self._by_device:
            return sender.short_name

        full_name, with_digest = list_full_names(sender.identity)
        return with_digest if (sender.preset, full_name) in self._by_device else full_name

    def claim_device(self, sender: PresetSender) -> str:
        """Return the sender's device, which nobody else gets from now on."""
        with self._lock:
            device = self.find_device(sender)
            if sender in self._by_sender:
                return device
            if len(self._by_sender) >= OWNERS_MAX:
                self._report_limit()
                return device

            self._add(DeviceOwner(*sender, device, self._clock.time_us()))
            if device != sender.short_name:
                first = self._by_device[sender.preset, sender.short_name]
                self._alert(
                    f"the {sender.preset} sender {quote_value(sender.identity)} is stored as the device {device}, "
                    f"because {first.device} is {quote_value(first.identity)}; if both are one device, set the "
                    "mapping's `device`"
                )
            return device

    def _report_limit(self) -> None:
        if not self._is_full:
            self._is_full = True
            self._alert(
                f"presets have named {OWNERS_MAX:,} devices, so further senders of the same name become one device; "
                "set the mappings' `device`, or delete the devices that are gone"
            )

    def _add(self, owner: DeviceOwner) -> None:
        self._by_device[owner.preset, owner.device] = self._by_sender[owner.sender] = owner
        self.version += 1

    def release(self, preset: str, device: str) -> None:
        """Free a name, if it has an owner."""
        with self._lock:
            if (owner := self._by_device.pop((preset, device), None)) is None:
                return
            del self._by_sender[owner.sender]
            self.version += 1
            for cache in self._caches:
                cache.drop_device(device)

    def adopt(self, owners: Iterable[DeviceOwner]) -> None:
        """Add the owners that other processes know. A sender that loses its name to an earlier one gets a new name."""
        with self._lock:
            for owner in sorted(owners, key=lambda owner: owner.seniority):
                found = (self._by_sender.get(owner.sender), self._by_device.get((owner.preset, owner.device)))
                rivals = [rival for rival in found if rival is not None]
                if any(rival.seniority <= owner.seniority for rival in rivals) or self._is_forgotten(owner):
                    continue
                for rival in rivals:
                    self.release(rival.preset, rival.device)
                self._add(owner)

    def release_forgotten(self, forgotten_us: Iterable[Mapping[str, int]], deleted_us: Mapping[str, int]) -> None:
        """Free the names that were given before a time of their device, or of a pattern in `deleted_us` for it."""
        forgetting = ([dict(times_us) for times_us in forgotten_us], deleted_us)
        with self._lock:
            if forgetting == (self._forgotten_us, self._deleted_us):
                return
            self._forgotten_us, self._deleted_us = forgetting
            self._deletions = [(make_matcher((pattern,)), until_us) for pattern, until_us in deleted_us.items()]
            for owner in filter(self._is_forgotten, self.list_owners()):
                self.release(owner.preset, owner.device)
        self.verdicts.drop_forgotten()

    def _is_forgotten(self, owner: DeviceOwner) -> bool:
        return self._is_forgotten_at(owner.device, owner.since_us)

    def _is_forgotten_at(self, device: str, since_us: int) -> bool:
        if any(since_us <= times_us.get(device, -1) for times_us in self._forgotten_us):
            return True
        return any(since_us <= until_us and matches(device) for matches, until_us in self._deletions)

    def list_owners(self) -> list[DeviceOwner]:
        with self._lock:
            return [*self._by_sender.values()]
