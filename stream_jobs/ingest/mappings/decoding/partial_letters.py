"""The dead letter for the values that were left out of a message whose other values are stored. No I/O.

Its payload is a line of JSON with the paths of those values (see `LeftOut`), followed by the message:

    {"left_out":["0:uplink_message.frm_payload"],"message_bytes":412}
    {"end_device_ids": ...

Its reason starts with "part of a message of mapping NAME: ". Earlier releases replay only reasons that start with
"mapping NAME: ", so they refuse this letter instead of storing the other values again.

If the sender may not write some of the message's devices (see `enrolled_devices.py`), the list has `device=NAME` for
each of them. If the whole message is kept for that cause, its reason starts with "refused by mapping NAME: ".
"""

import json
from collections.abc import Sequence

from edgewater.errors import RejectError
from edgewater.protocol.dead_letter_records import PAYLOAD_BYTES_MAX
from edgewater.text.plurals import count_of

DEVICE_PATH_PREFIX = "device="


def describe_left_out(reasons: Sequence[str]) -> str:
    if len(reasons) == 1:
        return reasons[0]
    return f"{reasons[0]}; and {count_of(len(reasons) - 1, 'more value')}"


def _encode_header(paths: Sequence[str], message: bytes) -> bytes:
    return json.dumps({"left_out": paths, "message_bytes": len(message)}, separators=(",", ":")).encode() + b"\n"


def encode_partial_payload(paths: Sequence[str], message: bytes) -> bytes:
    return _encode_header(paths, message) + message


def fits_into_letter(paths: Sequence[str], message: bytes) -> bool:
    return len(_encode_header(paths, message)) + len(message) <= PAYLOAD_BYTES_MAX


def decode_partial_payload(payload: bytes) -> tuple[frozenset[str], bytes]:
    """Return the paths and the message. Raise RejectError if the payload is not complete."""
    line, _, message = payload.partition(b"\n")
    try:
        header = json.loads(line)
        paths = frozenset(header["left_out"])
        size = header["message_bytes"]
    except ValueError, KeyError, TypeError, RecursionError:
        raise RejectError("its payload does not start with the list of the values that were left out") from None
    if size != len(message):
        raise RejectError(f"it has {len(message)} of the message's {size} bytes")
    return paths, message
