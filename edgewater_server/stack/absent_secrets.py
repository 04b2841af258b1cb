"""Find the secrets that a settings file refers to, and that this machine lacks."""

import os
from collections.abc import Iterator

from edgewater.errors import EdgewaterError
from edgewater.settings.secret_references import SECRET_PREFIXES, locate_secret_file, resolve_secret
from edgewater.settings.toml_file import TomlFile

_SERVICES = {
    "mappings": "mapping",
    "console": "console",
    **dict.fromkeys(("mail", "to", "home_assistant", "controls"), "alarms"),
}
"""The service that reads the secrets of each table."""
_MESSAGE_KEYS = ("json", "text", "over", "on", "off", "send")
"""Their values are sent as they are, even if they start like a reference to a secret."""


def find_absent_secrets(document: TomlFile) -> Iterator[tuple[str, str]]:
    """Yield the `file:line` of each secret that cannot be read, and the reason."""
    folder = str(document.path.parent.absolute())
    for table, service in _SERVICES.items():
        for keys, reference in _find_secret_references(document.tables.get(table), (table,)):
            try:
                if not is_special_file(reference, folder):
                    resolve_secret(reference, folder, service)
            except EdgewaterError as error:
                yield document.location(*keys), str(error)


def _find_secret_references(value: object, keys: tuple[str | int, ...]) -> Iterator[tuple[tuple[str | int, ...], str]]:
    if isinstance(value, str) and value.startswith(SECRET_PREFIXES) and "\0" not in value:
        yield keys, value
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from _find_secret_references(item, (*keys, index) if isinstance(item, dict) else keys)
    elif isinstance(value, dict) and len(keys) <= 3:  # The deepest are the headers of a receiver.
        for key, item in value.items():
            if len(keys) != 2 or key not in _MESSAGE_KEYS:
                yield from _find_secret_references(item, (*keys, key))


def is_special_file(reference: str, folder: str) -> bool:
    """Return True for a pipe or a device. Reading one may block, or take the secret from the service."""
    kind, _, location = reference.partition(":")
    if kind != "file":
        return False
    path = locate_secret_file(location, folder)
    return os.path.exists(path) and not (path.is_file() or path.is_dir())
