"""Keep a sensor's password from storing rows under another enrolled device.

The broker checks topics, but only a mapping can tell a row's device. So the broker of `up` lists the enrolled devices
in a file beside its journals. A message does not carry its sender, so the login is derived from the topic.

Limits: devices that are not enrolled are not protected, and topics that a grant lets anybody write are not checked.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.topic_filters import filter_matches
from edgewater.system.files.file_versions import FileVersion, file_version

ENROLLMENT_FILE = "enrolled-devices"


class Enrollment(msgspec.Struct, frozen=True):
    logins: frozenset[str] = frozenset()
    revoked_at_us: dict[str, int] = {}
    """The former logins. Their messages may still be in a journal, or be dead letters."""
    machines: frozenset[str] = frozenset()
    """The devices that run an agent."""
    shared_levels: frozenset[str] = frozenset()
    """The first levels, such as `tele`, that are followed by the login. Other topics start with the login."""
    granted_filters: tuple[str, ...] = ()
    """The filters of the grants for writing, in which %u stands for the user."""

    def find_sender(self, topic: str, received_us: int) -> Sender | None:
        """Return the login that owns the topic, or None if there is none."""
        if not self.logins and not self.revoked_at_us:
            return None

        login, _, rest = topic.partition("/")
        if login in self.shared_levels:
            login = rest.partition("/")[0]
        if login in self.logins or received_us < self.revoked_at_us.get(login, 0):
            return Sender(login, topic, self)
        return None

    def refuses_any(self, topics: Iterable[str], devices: Iterable[str], received_us: int) -> bool:
        """Return True if a message on one of the topics, received then or later, may not write its device."""
        if not self.logins and not self.revoked_at_us:
            return False
        for topic, device in zip(topics, devices, strict=True):
            sender = self.find_sender(topic, received_us)
            if sender is not None and sender.login != device and sender.list_refused([device]):
                return True
        return False


class Sender(NamedTuple):
    """The login on whose topic a message has arrived."""

    login: str
    topic: str
    enrollment: Enrollment

    def list_refused(self, devices: Iterable[str]) -> list[str]:
        """Return those of the devices for which the message must not store rows."""
        refused = []
        for device in dict.fromkeys(devices):
            is_enrolled = device in self.enrollment.logins or device in self.enrollment.machines
            if is_enrolled and device != self.login and not self._is_granted(device):
                refused.append(device)
        return refused

    def _is_granted(self, device: str) -> bool:
        return any(
            filter_matches(topic_filter.replace("%u", user), self.topic)
            for topic_filter in self.enrollment.granted_filters
            for user in (self.login, device)
        )

    def describe_refusal(self, device: str) -> str:
        # The sender has chosen the topic, and must not be able to add a second rule to the advice.
        is_plain = self.topic.isprintable() and set(self.topic).isdisjoint(";'\"%")
        topic = self.topic if is_plain else "TOPIC"
        return (
            f"the login {self.login} may not write {device}, which is another enrolled device; correct its topic or "
            f"the mapping's `device`, or allow it with grants = '{self.login} write {topic}' in [mqtt]"
        )


class EnrollmentFile:
    """Reads the list in the journals' folder."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / ENROLLMENT_FILE
        self._version: FileVersion = None
        self._enrollment: Enrollment | None = None

    def read(self) -> Enrollment | None:
        """Return the current list, or None if there has never been one. Raise StopError if it cannot be read."""
        version = file_version(self._path)
        if version is not None and version != self._version:
            try:
                self._enrollment = msgspec.json.decode(self._path.read_bytes(), type=prepare_type(Enrollment))
            except (OSError, *DECODE_ERRORS) as error:
                raise StopError(
                    f"cannot read {self._path}: {error}; check its owner, or restart `edgewater up`, which writes it"
                ) from None
            self._version = version
        return self._enrollment
