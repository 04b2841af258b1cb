"""Read the secrets that a settings file refers to as `env:NAME` or `file:PATH`, so that it need not contain them."""

from __future__ import annotations

import os
from pathlib import Path

from edgewater.errors import StopError

SECRET_PREFIXES = ("env:", "file:")


def resolve_secret(reference: str, folder: str, service: str = "alarms") -> str:
    """Return the secret that `env:NAME` or `file:PATH` refers to. Return any other string unchanged.

    `folder` is that of the settings file. Raise StopError if `service` cannot read the secret. The error message never
    contains the secret.
    """
    kind, _, location = reference.partition(":")
    if f"{kind}:" not in SECRET_PREFIXES:
        return reference
    if kind == "env":
        if location not in os.environ:
            raise StopError(f"there is no environment variable {location}; set it for the {service} service")
        return os.environ[location]

    file = locate_secret_file(location, folder)
    is_beside_settings = file != _expand_home(location)
    name = file if is_beside_settings else location
    try:
        return file.read_text("utf-8-sig").strip()
    except UnicodeDecodeError:
        raise StopError(f"{name} is not UTF-8 text; save it with that encoding") from None
    except OSError as error:
        problem = f"{name} cannot be read: {error.strerror}"
        if is_beside_settings:
            problem = f"{location} is not in the current folder {_get_current_folder()}, and {problem}"
        raise StopError(problem) from None


def locate_secret_file(location: str, folder: str) -> Path:
    """Return the file of `file:LOCATION`: that of the current folder, or if there is none, that of `folder`."""
    file = _expand_home(location)
    try:
        file.stat()
    except (FileNotFoundError, NotADirectoryError):
        if not _is_current_folder(folder):
            return Path(folder, file)
    except OSError:
        pass  # The file may exist, so no other stands in for it. Reading it reports the error.
    return file


def _is_current_folder(folder: str) -> bool:
    try:
        return os.path.samefile(folder, os.curdir)
    except OSError:
        return False


def _get_current_folder() -> str:
    try:
        return os.getcwd()
    except FileNotFoundError:
        return "(deleted)"


def _expand_home(location: str) -> Path:
    # Unlike `Path.expanduser()`, this raises no error for an unknown user.
    return Path(os.path.expanduser(location))
