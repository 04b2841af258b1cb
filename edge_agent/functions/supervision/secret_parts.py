"""Find the parts of a secret that libraries print on their own, such as the path of a webhook's URL.

Passwords and anything that looks like a token are parts. A URL's scheme, host, port and user are not, and neither are
short paths and ordinary words, because an error without them is useless.
"""

from __future__ import annotations

import binascii
import json
import re
from collections.abc import Iterator
from urllib.parse import quote, unquote, unquote_plus

_PASSWORD_CHARACTERS_MIN = 4
_TOKEN_CHARACTERS_MIN = 8
_WORD_CHARACTERS_MAX = 15
# The expressions are compiled on first use, because most agents have no secret.
_URL = (
    r"://(?:(?P<login>[^\s/?#]*)@)?(?P<host>[^\s/?#\"]*)(?P<path>[^\s?#\"]*)(?P<query>\?[^\s#\"]*)?(?P<end>#[^\s\"]*)?"
)
_UNESCAPED_PASSWORD = r"://[^\s:/]*:(\S{1,256})@"  # noqa: S105 - this is a pattern
_NAMED_VALUE = (
    r"(?i)(?:pass|pwd|secret|token|key|sig|auth|credential)\w{0,16}[\"']?\s{0,4}[=:]\s{0,4}"
    r"""(?:("(?:[^"\\]|\\.)*")|'([^']*)'|([^\s;&,]+))"""
)
_AFTER_SCHEME_OR_USER = r"(?i)(?:bearer|basic|token) (\S+)|\A[\w.@-]+:(?!//)(?!\d+\Z)(\S+)\Z"


def list_secret_parts(secret: str) -> set[str]:
    """Return the parts of `secret`, each also as HTTP libraries decode or encode it."""
    parts = set(_list_passwords(secret))
    # A space may end a URL or belong to it.
    for text in {secret, secret.replace(" ", "%20")}:
        for url in re.finditer(_URL, text):
            parts.update(_list_url_parts(url))

    spellings: set[str] = set()
    for part in parts:
        decoded = unquote(part)
        encoded = (quote(text, safe="!#$%&'()*+,/:;=?@[]~") for text in (part, decoded))
        spellings.update((part, decoded, unquote_plus(part), *encoded))
    return {spelling for spelling in spellings if len(spelling.strip()) >= _PASSWORD_CHARACTERS_MIN}


def _list_passwords(secret: str) -> Iterator[str]:
    """Yield what follows `password=`, `"api_key":`, `Bearer` or `user:`, as in connection strings and JSON."""
    yield from re.findall(_UNESCAPED_PASSWORD, secret)
    for groups in re.findall(_AFTER_SCHEME_OR_USER, secret):
        yield from groups
    for double_quoted, single_quoted, bare in re.findall(_NAMED_VALUE, secret):
        if bare.lower() not in ("true", "false", "null", "none", "bearer", "basic"):
            yield single_quoted or bare or _decode_string(double_quoted)


def _decode_string(quoted: str) -> str:
    try:
        return str(json.loads(quoted)).encode(errors="replace").decode()
    except ValueError:
        return quoted[1:-1]


def _list_url_parts(url: re.Match[str]) -> Iterator[str]:
    login, host, path, query, fragment = (group or "" for group in url.groups())
    user, _, password = login.partition(":")
    if password:
        yield password
        yield login
        basic_authentication = binascii.b2a_base64(unquote(login).encode(), newline=False)
        yield basic_authentication.decode()

    if _is_token(user):
        yield user
    for label in re.split(r"[.:]", host):
        if len(label) > _WORD_CHARACTERS_MAX and "-" not in label:
            yield label
            yield label.lower()

    yield from (text for text in (path + query, path, query[1:], fragment[1:]) if len(text) >= _TOKEN_CHARACTERS_MIN)
    values = [pair.partition("=")[2] for pair in re.split("[&;#]", query + fragment)]
    yield from filter(_is_token, [*re.split("[/:]", path), *values])


def _is_token(text: str) -> bool:
    is_word = text.replace("_", "").replace("-", "").isalpha() and text[1:].islower()
    return len(text) > _WORD_CHARACTERS_MAX or (len(text) >= _TOKEN_CHARACTERS_MIN and not is_word)
