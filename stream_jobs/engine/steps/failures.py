"""Describe the rows that a stateful step fails for, and the results that a table rejects."""

import math
from collections.abc import Mapping
from typing import Any

import msgspec
import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.protocol.fixed_phrases import format_result_prefix
from stream_jobs.jobs.keyed_state import Row
from stream_jobs.jobs.tracebacks import format_step_traceback

from .protocol import Failure

CONVERSION_ERRORS = (RejectError, pa.ArrowException, OverflowError, TypeError, UnicodeError)


def describe_failed_row(row: Row, error: RejectError, key: str, time_us: int) -> Failure:
    """Describe the failure of a call. The traceback is that of the cause of `error`."""
    return Failure(
        encode_payload(row),
        _make_encodable(str(error)),
        traceback=_make_encodable(format_step_traceback(error.__cause__ or error)),
        key=key,
        time_us=time_us,
        **find_origin(row),
    )


def describe_rejected_result(table: str, result: Row, error: Exception) -> Failure:
    values = {name: value for name, value in result.items() if value is not None}
    reason = _make_encodable(f"{format_result_prefix(table)}does not take this result: {error}")
    return Failure(encode_payload(values), reason, device=find_origin(values).get("device"))


def find_origin(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return the row's device, epoch and seq, as far as it has them. A view may have anything under these names."""
    origin: dict[str, Any] = {name: row[name] for name in ("epoch", "seq") if type(row.get(name)) is int}

    # `devices erase` ignores the case of the column's name, and takes numbers for names.
    for name, value in row.items():
        if str(name).lower() == "device" and type(value) in (str, int):
            origin["device"] = _make_encodable(str(value))
    return origin


def encode_payload(row: Mapping[str, Any]) -> bytes:
    """Return the row as a JSON object. A value that JSON cannot hold becomes text."""
    return msgspec.json.encode({_make_encodable(str(name)): _encode_value(value) for name, value in row.items()})


def _encode_value(value: object) -> msgspec.Raw:
    if isinstance(value, float) and not math.isfinite(value):
        value = str(value)  # It would become null, which hides the cause of the failure.
    try:
        return msgspec.Raw(msgspec.json.encode(value, enc_hook=repr))
    except TypeError, UnicodeError, OverflowError, RecursionError:
        return msgspec.Raw(msgspec.json.encode(ascii(value)))


def _make_encodable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()
