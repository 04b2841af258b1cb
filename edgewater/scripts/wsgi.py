"""Recognize a function file that serves a WSGI app, without running it."""

from __future__ import annotations

import re

_APP_NAME_PATTERN = re.compile(
    rb"(?m)^(?:app|application)\b|^def (?:app|application)\b|^from\b.*\bimport\b.*\b(?:app|application)\b"
)


def mentions_app(source: bytes) -> bool:
    """Return True if `source` appears to define or import the name `app` or `application`."""
    return _APP_NAME_PATTERN.search(source) is not None
