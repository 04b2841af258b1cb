"""The destinations of the receivers: each mail address, URL, topic or file, with the settings needed to reach it.

The lake refers to a destination by its receiver and a label without secrets. The settings may contain a URL with a
token, so they are kept in a file that only its owner can read. That file lets an alarm end where it started, even if
the destination has been removed from the settings since. The values behind `env:` and `file:` are never stored.

Guarantees: a destination is in the file before the lake refers to it. Without the file, messages go to the current
destinations of their receiver.
"""

import logging
import re
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple
from zoneinfo import ZoneInfoNotFoundError

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.settings.secret_references import SECRET_PREFIXES
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.zone_rules import load_zone
from edgewater_server.alarms.definition.config_types import Receiver, ReceiverKind
from edgewater_server.alarms.definition.schedules import WeeklySchedule

_log = logging.getLogger("edgewater.alarms")

DESTINATIONS_FILE = "alarm-destinations.json"
_WITHOUT_FILE = "without it, open alarms end at the current addresses of their receivers"
_URL = re.compile(r"(\w+://)([^/?#]*)(.*)", re.DOTALL)


class Destination(NamedTuple):
    """One address of a receiver. `label` is empty in the messages of versions that did not tell addresses apart."""

    receiver: str
    label: str


class _Entry(msgspec.Struct):
    label: str
    settings: Receiver
    is_original: bool
    """True if it was in the settings when the file was created. The messages of older versions went there."""


def split_receiver(receiver: Receiver) -> list[tuple[str, Receiver]]:
    """Return a label and a copy of `receiver` with that one address, for each of its addresses."""
    return [
        (_make_label(receiver.kind, place), replace(receiver, places=(place,)))
        for place in dict.fromkeys(receiver.places)
    ]


def _make_label(kind: ReceiverKind, place: str) -> str:
    if kind not in ("http", "chat") or place.startswith(SECRET_PREFIXES):
        return place
    if (url := _URL.fullmatch(place)) is None:
        return kind

    scheme, authority, rest = url.groups()
    # Many chat URLs have a token in place of the host. A password with an unencoded slash looks like a port.
    if kind == "chat" or (":" in authority and "@" in rest):
        return scheme
    return scheme + authority.rpartition("@")[2]


def get_address(settings: Receiver) -> object:
    """Return the settings that decide where a message arrives. An edit of any other setting applies at once."""
    return settings.kind, settings.places, settings.server, bool(settings.over), settings.table


def encode_schedule(schedule: WeeklySchedule) -> list[object]:
    """Convert a receiver's quiet hours for JSON. This is msgspec's `enc_hook`."""
    return [schedule.texts, str(schedule.zone)]


def decode_schedule(_: type, value: Any) -> WeeklySchedule:
    """Reverse `encode_schedule()`. This is msgspec's `dec_hook`."""
    texts, zone = value
    return WeeklySchedule(texts, load_zone(zone))


def discard_destinations(directory: Path) -> None:
    """Delete the file of an earlier term, since another host's service may have given its labels to other addresses."""
    try:
        (directory / DESTINATIONS_FILE).unlink(missing_ok=True)
    except OSError as error:
        _log.warning("%s may be outdated, and cannot be deleted: %s", directory / DESTINATIONS_FILE, error.strerror)


class DestinationBook:
    """The current destinations, and the removed ones that alarms still need. They are stored in `file`."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._entries: dict[Destination, _Entry] = {}
        self._current: dict[str, list[Destination]] = {}
        self._by_address: dict[object, Destination] = {}
        self._stored = b""
        try:
            self._stored = file.read_bytes()
            for entry in msgspec.json.decode(self._stored, type=prepare_type(list[_Entry]), dec_hook=decode_schedule):
                self._entries[Destination(entry.settings.name, entry.label)] = entry
        except FileNotFoundError:
            pass  # This is the first start.
        except (OSError, *DECODE_ERRORS, RejectError, ZoneInfoNotFoundError) as error:
            _log.warning("%s cannot be read: %s; %s", file, error, _WITHOUT_FILE)

    def set_receivers(self, receivers: Mapping[str, Receiver]) -> None:
        """Make the addresses of `receivers` the current destinations."""
        is_new = not self._entries
        keys_by_address = {(key.receiver, get_address(entry.settings)): key for key, entry in self._entries.items()}
        self._current = {name: [] for name in receivers}
        self._by_address = {}
        for name, receiver in receivers.items():
            for label, settings in split_receiver(receiver):
                key = keys_by_address.get((name, get_address(settings))) or self._choose_key(name, label)
                self._entries.setdefault(key, _Entry(key.label, settings, is_new)).settings = settings
                self._current[name].append(key)
                self._by_address.setdefault(get_address(settings), key)
        self._store()

    def _choose_key(self, name: str, label: str) -> Destination:
        key = Destination(name, label)
        number = 1
        while key in self._entries:
            number += 1
            key = Destination(name, f"{label} #{number}")
        return key

    def forget_removed(self, used: Collection[Destination]) -> None:
        """Forget the removed destinations that `used` does not refer to."""
        needed = {known_key for key in used for known_key in self._list_known(key)}
        self._entries = {key: entry for key, entry in self._entries.items() if key in needed or self.is_current(key)}
        self._store()

    def _store(self) -> None:
        content = msgspec.json.encode(
            [
                _Entry(entry.label, replace(entry.settings, function=None), entry.is_original)
                for entry in self._entries.values()
            ],
            enc_hook=encode_schedule,
        )
        if content == self._stored:
            return

        try:
            self._file.parent.mkdir(parents=True, exist_ok=True)
            with open_replacement(self._file, Sync.FILE_AND_FOLDER, mode=0o600) as file:
                file.write(content)
        except OSError as error:
            # Alarms matter more than this file, so they continue without it.
            _log.warning("%s cannot be written: %s; %s", self._file, error.strerror, _WITHOUT_FILE)
        else:
            self._stored = content

    def __getitem__(self, destination: Destination) -> Receiver:
        """Return the settings of a destination that `resolve()` or `list_current()` gave. They have one address."""
        return self._entries[destination].settings

    def list_current(self, receiver: str) -> list[Destination]:
        """Return the destinations that the settings now have for a receiver."""
        return self._current.get(receiver, [])

    def list_lamp_receivers(self) -> list[str]:
        """Return the names of the known receivers that send on and off commands."""
        return sorted({key.receiver for key, entry in self._entries.items() if entry.settings.over})

    def is_current(self, destination: Destination) -> bool:
        """Return True if the settings have this destination."""
        return destination in self.list_current(destination.receiver)

    def resolve(self, destination: Destination) -> list[Destination]:
        """Return the destinations that a stored one stands for now.

        That is normally itself, even if it was removed. It is another one if the receiver was renamed, and all
        destinations of the receiver if its label is unknown.
        """
        destinations = []
        for key in self._list_known(destination):
            if self.is_current(key):
                destinations.append(key)
            else:
                destinations.append(self._by_address.get(get_address(self[key]), key))
        return destinations

    def _list_known(self, destination: Destination) -> list[Destination]:
        if destination in self._entries:
            return [destination]
        name = destination.receiver
        originals = [key for key, entry in self._entries.items() if key.receiver == name and entry.is_original]
        return originals or self.list_current(name)

    def describe(self, destination: Destination) -> str:
        """Return the words that tell a destination from the others of its receiver, or "" if there are no others."""
        if not self.is_current(destination):
            return f"{destination.label} (no longer in the settings)"
        return destination.label if len(self.list_current(destination.receiver)) > 1 else ""
