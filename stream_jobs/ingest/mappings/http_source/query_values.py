"""Turn the query string of a webhook into a JSON object, and add that to the request's message. No I/O.

Guarantees: the object has neither a token of the mapping nor a parameter that is named like a credential.
"""

import json
import re
from collections.abc import Collection
from urllib.parse import unquote_plus

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.decoding.payloads import decode_text, parse_payload
from stream_jobs.ingest.mappings.definition.rules import Mapping

_CREDENTIAL_NAME = re.compile(
    r"token|passw|passkey|secret|signature|api[-_]?key|authorization|^(auth|key|pass|pwd|sig)$", re.IGNORECASE
)
_MEASURED_NUMBER = re.compile(r"-?\d{1,6}(\.\d+)?")
_INFLUX_PARAMETERS = (
    "accept_partial",
    "bucket",
    "consistency",
    "db",
    "no_sync",
    "org",
    "orgID",
    "precision",
    "rp",
    "u",
)
_BARE_NAME = "query"
"""The name for a part without `=`, as in `?open`."""


def encode_query_values(query_string: bytes, mapping: Mapping, tokens: Collection[str]) -> bytes:
    """Return the values as a JSON object, or nothing if there are none. A name that is repeated has a list."""
    skipped_names = _list_skipped_names(mapping)
    values: dict[str, list[str]] = {}
    for part in query_string.decode("utf-8", "backslashreplace").split("&"):
        name, separator, value = (unquote_plus(text, errors="backslashreplace") for text in part.partition("="))
        has_token = any(token in part or token in f"{name}={value}" for token in tokens)
        if not separator:
            name, value = _BARE_NAME, name
        if value and not (has_token or name in skipped_names or _is_credential(name, value)):
            values.setdefault(name, []).append(value)

    if not values:
        return b""
    fields = {name: texts[0] if len(texts) == 1 else texts for name, texts in values.items()}
    return json.dumps(fields, ensure_ascii=False).encode()


def _list_skipped_names(mapping: Mapping) -> set[str]:
    # A mapping that reads the values applies `ignore` itself, and may need such a field for the device.
    names = set() if reads_query_values(mapping) else _list_ignored_names(mapping)
    if mapping.format == "influx":
        names.update(_INFLUX_PARAMETERS)
    if mapping.preset == "chirpstack":
        names.add("event")  # The preset tells the kind of event from the body.
    return names


def _list_ignored_names(mapping: Mapping) -> set[str]:
    return {name for rule in mapping.rules for name in rule.ignore}


def is_query_ignored(query: bytes, mapping: Mapping) -> bool:
    """Return True if the mapping's `ignore` lists all values."""
    return _list_ignored_names(mapping).issuperset(json.loads(query))


def _is_credential(name: str, value: str) -> bool:
    if name == "p":  # It is the password for InfluxDB's clients, and the pressure for others.
        return _MEASURED_NUMBER.fullmatch(value) is None
    return _CREDENTIAL_NAME.search(name) is not None


def reads_query_values(mapping: Mapping) -> bool:
    """Return True if the mapping can decode the JSON object. Presets and other formats expect something else."""
    return mapping.format == "json" and not mapping.preset


def merge_query_values(body: bytes, query: bytes) -> bytes | None:
    """Return one JSON object with the fields of both, or None if the body is not an object or has one of the names."""
    try:
        document = parse_payload(body)
    except DecodeError:
        return None
    if document is None or document == {}:
        return query
    if not isinstance(document, dict) or not document.keys().isdisjoint(json.loads(query)):
        return None
    # The texts are joined, because encoding the document again could change its numbers.
    return query.removesuffix(b"}") + b", " + decode_text(body).encode().removeprefix(b"{")
