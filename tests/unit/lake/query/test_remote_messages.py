"""The requests of a remote lake: the format of version 1, newer versions, and malformed ones."""

import json
from datetime import UTC, datetime

import pytest

from edgewater.errors import RejectError, StopError
from lake.query.errors import NotOneSelectError, UnknownColumnError, UnknownFunctionError, UnknownTableError
from lake.query.parameters import Parameter, decode_parameters
from lake.query.remote_messages import Query, decode_error, decode_request, encode_error, encode_request
from lake.query.timestamps import MissingZoneError


def test_request_of_version_1_is_understood() -> None:
    command = decode_request(
        b'{"version": 1, "command": {"type": "query", "sql": "SELECT $a", "snapshot": "f00", "timeout_s": 2, '
        b'"parameters": {"a": {"type": "list", "items": [{"type": "datetime", "text": "2026-01-02T00:00:00+00:00"}]}}}}'
    )
    assert (command.sql, command.snapshot, command.timeout_s) == ("SELECT $a", "f00", 2)
    assert decode_parameters(command.parameters) == {"a": [datetime(2026, 1, 2, tzinfo=UTC)]}
    assert decode_request(encode_request(command)) == command


def test_newer_request_asks_for_an_upgrade() -> None:
    with pytest.raises(StopError, match=r"version 2 .* upgrade Edgewater on the server"):
        decode_request(b'{"version": 2, "command": {"type": "something new"}}')


@pytest.mark.parametrize(
    "command", [b"", b"\xff", b"[" * 100_000, b'{"type": "drop"}', b'{"type": "query"}', b'{"type": "open", "new": 1}'],
    ids=lambda command: repr(command[:30]),
)  # fmt: skip
def test_malformed_request_is_rejected(command: bytes) -> None:
    with pytest.raises(RejectError, match="cannot understand the request"):
        decode_request(b'{"version": 1, "command": %s}' % command)


@pytest.mark.parametrize(
    "parameter",
    [
        Parameter("set"),
        Parameter("int", "x"),
        Parameter("decimal", "x"),
        Parameter("timedelta", "9" * 99),
        Parameter("dict", items=[Parameter("null")]),
        Parameter("dict", items=[Parameter("list"), Parameter("null")]),
    ],
)
def test_malformed_parameter_is_rejected(parameter: Parameter) -> None:
    with pytest.raises(RejectError, match="cannot understand a parameter"):
        decode_parameters([parameter])


def test_argument_that_json_cannot_hold_is_rejected() -> None:
    with pytest.raises(RejectError, match="cannot be sent"):
        encode_request(Query("SELECT '\ud800'"))


@pytest.mark.parametrize(
    "error",
    [
        UnknownColumnError("any text", "level"),
        MissingZoneError("any text"),
        UnknownTableError("any text", "pumps"),
        UnknownFunctionError("any text"),
        NotOneSelectError("any text"),
    ],
)
def test_refined_rejection_keeps_its_type_and_is_a_reject_error_for_older_clients(error):
    encoded = encode_error(error)
    decoded = decode_error(encoded)

    assert (type(decoded), str(decoded), vars(decoded)) == (type(error), "any text", vars(error))
    assert json.loads(encoded)["kind"] == "RejectError"
