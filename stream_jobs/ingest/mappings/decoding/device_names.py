"""Turn the names in messages into devices, and notice when two names share a device or one name has two. No I/O."""

import hashlib
import unicodedata

from edgewater.limits import DEVICE_ID_CHARACTERS_MAX
from edgewater.protocol.names import describe_name_hazard
from stream_jobs.ingest.mappings.definition.topic_patterns import to_device_name

from .device_owners import PresetSender

NAMES_MAX = 131_072
_STORED_CHARACTERS_MAX = 256
_DIGEST_CHARACTERS = 20
_DIGEST_ADVICE = "set device_digests = true, which renames the devices whose names are cut"


class DeviceNames:
    """The names that one mapping has seen. The caller reports and clears `collisions` and `twins`.

    Attributes:
        collisions: For a device, two different names that were both turned into it.
        twins: For a device, the other device whose name differs only in its Unicode form.
        hazard: The most recent result of `describe_name_hazard` that was not empty.
    """

    def __init__(self, *, uses_digests: bool = False) -> None:
        """End a name that is too long with a digest if `uses_digests` is set, and otherwise cut it."""
        self._uses_digests = uses_digests
        self.collisions: dict[str, tuple[str, str]] = {}
        self.twins: dict[str, str] = {}
        self.hazard = ""
        self._source_names: dict[str, str] = {}
        self._devices_by_composed_name: dict[str, str] = {}

    def resolve(self, name: str) -> str:
        """Return the device for `name`. Raise RejectError if `name` is empty."""
        if self._source_names.get(name) == name:
            return name  # It is a valid name, and is known.

        device = self._convert(name)
        source_name = _shorten(name)
        previous_name = self._source_names.get(device)
        if previous_name is None:
            self._add_device(device, name, source_name)
        elif previous_name != source_name:
            self.collisions[device] = previous_name, source_name
        return device

    def describe_sender(self, preset: str, name: str, identity: str) -> PresetSender:
        """Return the sender that wants the device for `name`. Raise RejectError if `name` is empty."""
        device = self._convert(name)
        if device not in self._source_names:
            self._add_device(device, name, _shorten(name))
        return PresetSender(preset, _shorten(identity).encode("utf-8", "backslashreplace").decode(), device)

    def _convert(self, name: str) -> str:
        device = to_device_name(name)
        if self._uses_digests and _is_cut(name, device):
            return f"{device[: -_DIGEST_CHARACTERS - 1]}-{_compute_digest(name)}"
        return device

    def forget(self, device: str) -> None:
        """Forget who has used the name, so that a sender whose rows were refused collides with nobody."""
        self._source_names.pop(device, None)
        self.collisions.pop(device, None)

    def _add_device(self, device: str, name: str, source_name: str) -> None:
        if len(self._source_names) >= NAMES_MAX:
            self._source_names.clear()
            self._devices_by_composed_name.clear()
        self._source_names[device] = source_name
        if device == name:
            return  # Only a name that had to be changed can be a hazard or have a twin.

        if not _is_cut(name, device):
            self.hazard = describe_name_hazard(name) or self.hazard
        elif not self._uses_digests:
            self.hazard = f"{describe_name_hazard(name)}; {_DIGEST_ADVICE}"

        twin = self._devices_by_composed_name.setdefault(_shorten(unicodedata.normalize("NFC", name)), device)
        if twin != device:
            self.twins[device] = twin


def _is_cut(name: str, device: str) -> bool:
    is_punycode = device.startswith("xn--") and device != name
    return len(device) == DEVICE_ID_CHARACTERS_MAX and (len(name) > len(device) or is_punycode)


def _compute_digest(name: str) -> str:
    return hashlib.sha256(name.encode("utf-8", "surrogatepass")).hexdigest()[:_DIGEST_CHARACTERS]


def advise_on_collision(device: str) -> str:
    """Say how to give two names that have both become `device` a device each."""
    advice = "tell them apart with the mapping's `device`"
    if len(device) == DEVICE_ID_CHARACTERS_MAX:
        return f"{advice}, or {_DIGEST_ADVICE}"
    return advice


def describe_twins(device: str, twin: str) -> str:
    return f"the devices {twin} and {device} have the same name in two Unicode forms; make their senders use NFC"


def _shorten(name: str) -> str:
    """Bound the memory that a name takes, while keeping different names different."""
    if len(name) <= _STORED_CHARACTERS_MAX:
        return name
    return f"{name[:80]}...{name[-80:]} ({_compute_digest(name)})"
