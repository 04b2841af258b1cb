"""Mask the values of a function's secrets in error messages and printed output.

A secret is recognized as it is, escaped as in `repr()` or JSON, percent-encoded as in a URL, and line by line. So are
the parts of it that libraries print on their own (`secret_parts.py`).

Limits: this guards against accidents. A secret that is encoded in another way is not recognized. One that is cut short
is recognized only in errors, and only if its first _HEAD_CHARACTERS remain.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from urllib.parse import quote, quote_plus

from .secret_parts import list_secret_parts

SECRET_NAMES = r"(?i:password|passwd|secret|token|credentials?|[_-]key|apikey)"  # noqa: S105 - this is a pattern
_MASK = "***"
_HEAD_CHARACTERS = 16
_LINE_CHARACTERS_MIN = 4
"""Shorter lines of a secret, such as the braces of a JSON document, would match too much other text."""


def list_config_secrets(config: Mapping[str, object]) -> list[str]:
    """Return the values whose names suggest a secret. A file that is not deployed has no other place for secrets."""
    return [
        value
        for name, value in config.items()
        if isinstance(value, str) and len(value) >= _LINE_CHARACTERS_MIN and re.search(SECRET_NAMES, name)
    ]


def _list_spellings(secret: str) -> set[str]:
    lines = [line.strip() for line in secret.splitlines()]
    return {
        secret,
        secret.replace("\n", " "),  # Error messages are joined into one line.
        repr(secret)[1:-1],
        repr(secret.encode())[2:-1],
        json.dumps(secret)[1:-1],
        quote(secret),
        quote(secret, safe=""),
        quote_plus(secret),
        *(line for line in lines if len(line) >= _LINE_CHARACTERS_MIN),
    }


class SecretMasker:
    """Replaces the given secrets with `***`."""

    def __init__(self, secrets: Iterable[str]) -> None:
        spellings: set[str] = set()
        for secret in filter(None, secrets):
            for text in (secret, *list_secret_parts(secret)):
                spellings |= _list_spellings(text)

        # The longest comes first, so that a secret that begins with another one is masked as a whole.
        ordered = sorted(spellings, key=len, reverse=True)
        self._pattern = re.compile("|".join(map(re.escape, ordered))) if ordered else None
        self._long_spellings = [spelling for spelling in ordered if len(spelling) > _HEAD_CHARACTERS]
        self.characters_max = len(ordered[0]) if ordered else 0
        """The length of the longest text that is masked."""

    def mask(self, text: str) -> str:
        """Return `text` with every secret replaced."""
        return text if self._pattern is None else self._pattern.sub(_MASK, text)

    def mask_error(self, text: str) -> str:
        """Also replace the beginnings of secrets, because error messages and the values in them are shortened."""
        # All matches are found in the original text, because masking one would hide another that overlaps it.
        spans = []
        if self._pattern is not None:
            spans = [match.span() for match in self._pattern.finditer(text)]
        for spelling in self._long_spellings:
            start = -1
            while (start := text.find(spelling[:_HEAD_CHARACTERS], start + 1)) >= 0:
                length = _count_common_characters(spelling, text[start:])
                spans.append((start, start + length))

        masked = ""
        position = 0
        for start, end in sorted(spans):
            if start >= position:
                masked += text[position:start] + _MASK
            position = max(position, end)
        return masked + text[position:]


def _count_common_characters(first: str, second: str) -> int:
    """Return the length of the longest prefix that both texts have."""
    for index, (left, right) in enumerate(zip(first, second, strict=False)):
        if left != right:
            return index
    return min(len(first), len(second))
