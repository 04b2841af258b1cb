"""Read a device's answer to `@logs?tracebacks`."""

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type


class DeviceTraceback(msgspec.Struct, frozen=True):
    """An error of a function: when it first occurred by the device's clock, its line in the log, and its traceback."""

    at: float
    text: str
    traceback: str


def parse_tracebacks(device: str, entries: object) -> list[DeviceTraceback]:
    """Return the tracebacks, oldest first. Raise RejectError for an older agent, which answers with its whole log."""
    try:
        return msgspec.convert(entries, prepare_type(list[DeviceTraceback]))
    except DECODE_ERRORS:
        raise RejectError(
            f"the agent of {device} is too old to keep tracebacks; upgrade it, or read `edgewater logs {device}`"
        ) from None
