"""The protocol between a remote lake and the console's route `POST /api/arrow`.

A request is JSON: `{"version": 1, "command": {"type": "query", "sql": ...}}`. The response is an Arrow IPC stream. Its
last batch is empty, and has the metadata END_KEY: an empty value for success, or else an error as JSON. Arrow itself
takes a stream that stops between two batches for a complete one, so a client must insist on this batch. An error before
the stream begins is the JSON body of a response with status 400 or 503. If the result has a note, an empty batch with
the metadata NOTE_KEY comes first.
"""

from typing import Any

import msgspec

from edgewater.errors import EdgewaterError, LimitError, RejectError, RetryError, StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from lake.query.errors import (
    NotOneSelectError,
    QueryCancelledError,
    QueryTimeoutError,
    QueryTooLargeError,
    QueryValueError,
    UnknownColumnError,
    UnknownFunctionError,
    UnknownTableError,
)
from lake.query.timestamps import MissingZoneError

from .parameters import Parameter

VERSION = 1
ROUTE = "/api/arrow"
MEDIA_TYPE = "application/vnd.apache.arrow.stream"
END_KEY = b"edgewater.end"
NOTE_KEY = b"edgewater.note"
SNAPSHOT_KEPT_S = 3600.0
"""The longest time for which the console keeps a snapshot. The lake keeps its files for as long."""

_NAME_CHARACTERS_MAX = 1000
_ERROR_CLASSES: dict[str, type[EdgewaterError]] = {
    kind.__name__: kind
    for kind in (QueryCancelledError, QueryTimeoutError, QueryTooLargeError, RejectError, RetryError, StopError)
}
"""Subclasses come first. Any other error is sent as the first of these that it is an instance of."""


class _Command(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    pass


class Open(_Command, frozen=True, tag="open"):
    """Returns one row with `lake_id` and the project's `timezone`."""


class TakeSnapshot(_Command, frozen=True, tag="snapshot"):
    """Returns one row with `id`, `transaction` and `versions`. `release` has the ids that are no longer needed."""

    at: int | str | None = None
    keep_s: float = SNAPSHOT_KEPT_S
    release: list[str] = []


class DescribeTable(_Command, frozen=True, tag="table"):
    """Returns the table's schema, without rows."""

    snapshot: str
    table: str


class CountRows(_Command, frozen=True, tag="rows"):
    """Returns one row with `rows`, which is the result of `Snapshot.rows()`."""

    snapshot: str
    table: str


class Scan(_Command, frozen=True, tag="scan"):
    """Returns the rows of `Table.scan()`."""

    snapshot: str
    table: str
    columns: list[str] | None = None
    device: str | None = None
    start: str | None = None
    end: str | None = None
    timezone: str = "UTC"


class Query(_Command, frozen=True, tag="query"):
    """Returns the rows of a SELECT. Without the id of a `snapshot`, it reads the latest."""

    sql: str
    parameters: list[Parameter] | dict[str, Parameter] | None = None
    snapshot: str | None = None
    timeout_s: float | None = None
    memory_bytes: int | None = None
    timezone: str = "UTC"
    schema_only: bool = False


Command = Open | TakeSnapshot | DescribeTable | CountRows | Scan | Query


class _Request(msgspec.Struct):
    version: int
    command: msgspec.Raw


class _Error(msgspec.Struct, omit_defaults=True):
    """`limit` has the name, the value and the limit of a LimitError."""

    error: str
    kind: str
    limit: tuple[str, int | float, int | float] | None = None
    # These refine a RejectError. They are not values of `kind`, which older clients would take for a StopError.
    unknown_column: str = ""
    unknown_table: str | None = None
    is_function_unknown: bool = False
    is_not_one_select: bool = False
    is_zone_missing: bool = False
    is_value_unusable: bool = False


def encode_request(command: Command) -> bytes:
    """Return the body of a request. Raise RejectError if an argument cannot be sent."""
    try:
        return msgspec.json.encode({"version": VERSION, "command": command}, enc_hook=_convert_numpy_scalar)
    except (TypeError, ValueError) as error:
        raise RejectError(f"an argument cannot be sent to the console: {error}") from None


def _convert_numpy_scalar(value: Any) -> object:
    """Return the Python value of an argument that was taken from an array or a data frame."""
    # numpy need not be installed, so its types are recognized by name.
    if type(value).__module__ != "numpy" or value.ndim:
        raise TypeError(f"it has the type {type(value).__name__}")
    return value.item()


def decode_request(body: bytes) -> Command:
    """Return the command in a request. Raise RejectError if it is malformed, and StopError if it is too new."""
    try:
        request = msgspec.json.decode(body, type=prepare_type(_Request))
        if request.version > VERSION:
            raise StopError(
                f"the client uses version {request.version} of the protocol, and this console only knows version "
                f"{VERSION}; upgrade Edgewater on the server"
            )
        command: Command = msgspec.json.decode(request.command, type=prepare_type(Command))
    except DECODE_ERRORS as error:
        raise RejectError(f"the console cannot understand the request: {error}") from None
    return command


def encode_error(error: EdgewaterError) -> bytes:
    """Return `error` as JSON, with its message and class."""
    kind = next((name for name, kind in _ERROR_CLASSES.items() if isinstance(error, kind)), "StopError")
    limit = (error.name, error.value, error.limit) if isinstance(error, LimitError) else None
    sent = _Error(
        str(error),
        kind,
        limit,
        unknown_column=error.column[:_NAME_CHARACTERS_MAX] if isinstance(error, UnknownColumnError) else "",
        unknown_table=error.table[:_NAME_CHARACTERS_MAX] if isinstance(error, UnknownTableError) else None,
        is_function_unknown=isinstance(error, UnknownFunctionError),
        is_not_one_select=isinstance(error, NotOneSelectError),
        is_zone_missing=isinstance(error, MissingZoneError),
        is_value_unusable=isinstance(error, QueryValueError),
    )
    return msgspec.json.encode(sent)


def decode_error(data: bytes) -> EdgewaterError | None:
    """Return the error that `encode_error()` wrote, or None if `data` is something else."""
    try:
        sent = msgspec.json.decode(data, type=prepare_type(_Error))
    except DECODE_ERRORS:
        return None

    if sent.unknown_column:
        return UnknownColumnError(sent.error, sent.unknown_column)
    if sent.unknown_table is not None:
        return UnknownTableError(sent.error, sent.unknown_table)
    if sent.is_function_unknown:
        return UnknownFunctionError(sent.error)
    if sent.is_not_one_select:
        return NotOneSelectError(sent.error)
    if sent.is_zone_missing:
        return MissingZoneError(sent.error)
    if sent.is_value_unusable:
        return QueryValueError(sent.error)

    error = _ERROR_CLASSES.get(sent.kind, StopError)() if sent.limit is None else LimitError(*sent.limit, "")
    error.args = (sent.error,)
    return error
