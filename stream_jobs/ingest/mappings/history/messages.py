"""Split files of line protocol and recordings of `mosquitto_sub` into messages. No I/O.

Limits: a message may span lines, so the file is read in windows, and no message can be longer than WINDOW_BYTES.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from edgewater.errors import SettingsError
from edgewater.file_formats.reading.text_lines import INFLUX_DDL
from edgewater.limits import MIB
from stream_jobs.ingest.mappings.formats.line_protocol import split_lines
from stream_jobs.ingest.mappings.learning.recorded_messages import parse_recorded_message

WINDOW_BYTES = MIB


class Message(msgspec.Struct):
    """A line of line protocol, a point with its time, a recorded topic and payload, or else an error.

    `line` is the number of its first line.
    """

    line: int
    text: str
    point: dict[str, Any] | None = None
    time_us: int = 0
    topic: str = ""
    payload: bytes = b""
    error: str = ""


def _split_in_windows(
    lines: Iterable[str], split: Callable[[list[bytes]], Iterator[tuple[int, Any]]]
) -> Iterator[tuple[int, Any]]:
    """Apply `split`, which yields items with the numbers of their first lines, to one part of the lines at a time."""
    encoded = (line.encode() for line in lines)
    window: list[bytes] = []
    lines_before = 0
    while window := window or _take_lines(encoded):
        lookahead = _take_lines(encoded)
        extended = window + lookahead
        consumed = len(extended)
        for number, item in split(extended):
            if number > len(window):
                # This item begins in the lookahead, and may continue after it.
                consumed = number - 1
                break
            yield lines_before + number, item

        window = extended[consumed:]
        lines_before += consumed


def _take_lines(lines: Iterator[bytes]) -> list[bytes]:
    window = []
    size = 0
    while size < WINDOW_BYTES and (line := next(lines, None)) is not None:
        window.append(line)
        size += len(line)
    return window


def _split_points(lines: Iterable[str]) -> Iterator[tuple[int, bytes]]:
    statements = tuple(statement.encode() for statement in INFLUX_DDL)
    for number, line in _split_in_windows(lines, lambda window: split_lines(b"".join(window))):
        if not line.startswith(statements):
            yield number, line


def find_timestamps(lines: Iterable[str]) -> Iterator[tuple[int, int]]:
    """Yield the number and the timestamp of each line of line protocol that ends with one."""
    for number, line in _split_points(lines):
        digits = line.rpartition(b" ")[2].removeprefix(b"-")
        if digits.isdigit() and len(digits) <= 19:
            yield number, int(digits)


def read_line_protocol(lines: Iterable[str]) -> Iterator[Message]:
    """Yield a message for each point, with its line as the payload."""
    for number, line in _split_points(lines):
        yield Message(number, line.decode(), payload=line)


def read_recording(lines: Iterable[str], *, is_hex: bool) -> Iterator[Message]:
    """Yield a message for each topic and payload; see `learning/recorded_messages.py`."""
    for number, message in _split_in_windows(lines, lambda window: _split_recording(window, is_hex=is_hex)):
        message.line = number
        yield message


def _split_recording(window: list[bytes], *, is_hex: bool) -> Iterator[tuple[int, Message]]:
    lines = [line.rstrip(b"\r\n") for line in window]
    index = 0
    while index < len(lines):
        count = 1
        if lines[index].strip():
            try:
                recorded, count = parse_recorded_message(lines, index, "not a recorded message", is_hex=is_hex)
            except SettingsError as error:
                message = Message(0, lines[index].decode(), error=str(error))
            else:
                text = b"\n".join(lines[index : index + count]).decode()
                message = Message(0, text, topic=recorded.topic, payload=recorded.payload)
            yield index + 1, message
        index += count
