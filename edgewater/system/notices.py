"""The warnings and notes that a service lists under the key `notices` of its status."""

from __future__ import annotations

from typing import Literal, NotRequired, TypedDict

__all__ = ["NOTICES_MAX", "Notice"]

NOTICES_MAX = 50
"""Readers show at most this many warnings of one service, and as many notes."""


class Notice(TypedDict):
    """A condition that holds now. Neither level changes an exit status or a health probe.

    Attributes:
        level: A warning keeps the stack from being called well. A note needs no action, and is only shown.
        kind: The kind of thing that it is about, such as "retention".
        name: The name of that thing. Notices with the same level, kind and name are shown once.
        text: A sentence that stands alone.
    """

    level: Literal["warning", "note"]
    kind: str
    name: str
    text: str
    job: NotRequired[str]
