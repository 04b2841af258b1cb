"""Describe the rows that a stateful step fails for, and the results that a table rejects."""

from __future__ import annotations

from datetime import datetime

import msgspec
import pyarrow as pa

from edgewater.errors import RejectError
from stream_jobs.jobs.keyed_state import Row
from stream_jobs.jobs.tracebacks import format_step_traceback

from .protocol import Failure

__all__ = ["CONVERSION_ERRORS", "describe_failed_row", "describe_rejected_result"]

CONVERSION_ERRORS = (RejectError, pa.ArrowException, OverflowError, TypeError, UnicodeError)
_PROVENANCE_TYPES = {"device": str, "epoch": int, "seq": int, "received_at": datetime}


def describe_failed_row(row: Row, error: RejectError, key: str, time_us: int) -> Failure:
    """Describe the failure of a call. The traceback is that of the cause of `error`."""
    traceback = _make_encodable(format_step_traceback(error.__cause__ or error))
    # A table or view may have anything under these names.
    origin = {name: row[name] for name, kind in _PROVENANCE_TYPES.items() if type(row.get(name)) is kind}
    return Failure(_encode(row), _make_encodable(str(error)), traceback=traceback, key=key, time_us=time_us, **origin)


def describe_rejected_result(table: str, result: Row, error: Exception) -> Failure:
    values = {name: value for name, value in result.items() if value is not None}
    return Failure(_encode(values), _make_encodable(f"table {table} does not take this result: {error}"))


def _encode(row: Row) -> bytes:
    try:
        return msgspec.json.encode(dict(row), enc_hook=repr)
    except (TypeError, UnicodeError):
        return msgspec.json.encode(ascii(row))


def _make_encodable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()
