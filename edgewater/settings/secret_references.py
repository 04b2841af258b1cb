"""Read the secrets that a settings file refers to as `env:NAME` or `file:PATH`, so that it need not contain them."""

from __future__ import annotations

import os
from pathlib import Path

from edgewater.errors import StopError

__all__ = ["SECRET_PREFIXES", "resolve_secret"]

SECRET_PREFIXES = ("env:", "file:")


def resolve_secret(reference: str, service: str = "alarms") -> str:
    """Return the secret that `env:NAME` or `file:PATH` refers to. Return any other string unchanged.

    Raise StopError if `service` cannot read the secret. The error message never contains the secret.
    """
    kind, _, location = reference.partition(":")
    if f"{kind}:" not in SECRET_PREFIXES:
        return reference
    if kind == "env":
        if location not in os.environ:
            raise StopError(f"there is no environment variable {location}; set it for the {service} service")
        return os.environ[location]
    try:
        return Path(os.path.expanduser(location)).read_text("utf-8-sig").strip()
    except UnicodeDecodeError:
        raise StopError(f"{location} is not UTF-8 text; save it with that encoding") from None
    except OSError as error:
        raise StopError(f"{location} cannot be read: {error.strerror}") from None
