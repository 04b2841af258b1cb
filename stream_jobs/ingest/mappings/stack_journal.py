"""The agreement between the mapping service of `edgewater up` and its broker, which keeps a journal for each mapping.

`up` gives both processes the journals' folder and a random key. A mapping signs in with its name and that key.
"""

import os
from dataclasses import dataclass, field
from pathlib import Path

from edgewater.protocol.mqtt_url import parse_mqtt_url

JOURNAL_FOLDER = "mqtt-journal"
"""The folder of the journals, in a stack's directory."""
JOURNAL_SUFFIX = ".journal"
_FOLDER_VARIABLE = "EDGEWATER_JOURNAL_DIR"
_KEY_VARIABLE = "EDGEWATER_JOURNAL_KEY"


@dataclass(frozen=True, slots=True)
class JournalAccess:
    folder: Path
    key: str = field(repr=False)

    def to_environment(self) -> dict[str, str]:
        return {_FOLDER_VARIABLE: str(self.folder), _KEY_VARIABLE: self.key}

    @classmethod
    def from_environment(cls) -> JournalAccess | None:
        folder = os.environ.get(_FOLDER_VARIABLE)
        key = os.environ.get(_KEY_VARIABLE)
        return cls(Path(folder), key) if folder and key else None


def list_journals(folder: Path) -> list[Path]:
    return sorted(folder.glob(f"*{JOURNAL_SUFFIX}"))


def is_same_broker(url: str, own_url: str) -> bool:
    """Return True if `url` names the port at which the stack's services reach its broker."""
    if not own_url:
        return False
    address = parse_mqtt_url(url)
    own_address = parse_mqtt_url(own_url)
    is_same_host = address.host == own_address.host or {address.host, own_address.host} == {"localhost", "127.0.0.1"}
    return is_same_host and address.port == own_address.port
