"""Read the messages in the recorded output of `mosquitto_sub`. No I/O.

A message is `topic payload`, as `-v` and `-F '%t %x'` print it, or a JSON object with those two keys on one line.
Topics may contain spaces and payloads line breaks, so the borders follow from what parses as JSON or line protocol.
"""

import json
import re
from collections.abc import Iterator
from itertools import takewhile

import msgspec

from edgewater.errors import SettingsError
from edgewater.protocol.decode_errors import DECODE_ERRORS

from .samples import SampledMessage

_CONTINUED_LINES_MAX = 5000
_LINE_PROTOCOL = re.compile(rb"(?:\\ |[^\s\"{\[])+ (?:\\ |[^\s=,\"{\[])+=\S.*")
_DOCUMENT = re.compile(rb'([^"={\[]*?) ([{\[].*|".*")', re.DOTALL)
_PLAIN_DOCUMENT = re.compile(rb'([^ "={\[]++) ([{\[].*)', re.DOTALL)
_LEVEL_AFTER_SPACE = re.compile(rb'(\S+(?: +[^\s"={\[]+)*? +(?![\d/]+\s)[^\s"={\[]*\w/\w\S*) (\S+)')
_JSON_LINE = re.compile(rb'\s|["{}\[\]]|[-\d.]+,?\Z')


def parse_hex(text: bytes, place: str) -> bytes:
    """Return the bytes that hexadecimal digits stand for. `place` is for the error message."""
    try:
        return bytes.fromhex(text.decode("ascii"))
    except ValueError:
        raise SettingsError(f"{place}: with --hex, a payload is pairs of hexadecimal digits") from None


def parse_recording(data: bytes, file_name: str, *, is_hex: bool) -> Iterator[SampledMessage]:
    """Yield the messages. Raise SettingsError with the line's number if one is malformed."""
    lines = data.removeprefix(b"\xef\xbb\xbf").splitlines()
    index = 0
    while index < len(lines):
        if lines[index].strip():
            message, count = parse_recorded_message(lines, index, f"{file_name}:{index + 1}", is_hex=is_hex)
            yield message
            index += count
        else:
            index += 1


def parse_recorded_message(lines: list[bytes], index: int, place: str, *, is_hex: bool) -> tuple[SampledMessage, int]:
    """Return the message that begins at `index`, and its number of lines. Raise SettingsError if it is malformed."""
    line = lines[index]
    continued = 0
    if line.startswith(b"{"):
        topic, payload = _parse_object(line, place)
    elif is_hex:
        topic, _, payload = line.rpartition(b" ") if b" " in line else (line, b"", b"")
    elif (match := _PLAIN_DOCUMENT.fullmatch(line)) and _is_strict_json(match[2]):
        topic, payload = match.groups()  # The usual line needs none of the guesses below.
    else:
        topic, payload = _split_line(line)
        continued = _count_continued_lines(payload, lines, index + 1)
        payload = b"\n".join([payload, *lines[index + 1 : index + 1 + continued]])

    if payload == b"(null)":  # how mosquitto_sub prints an empty payload
        payload = b""
    if is_hex:
        payload = parse_hex(payload, place)
    return SampledMessage(topic.decode("utf-8", "backslashreplace"), payload), 1 + continued


def _parse_object(line: bytes, place: str) -> tuple[bytes, bytes]:
    try:
        entry = json.loads(line)
        topic = entry["topic"]
        payload = entry["payload"]
        return str(topic).encode(), (payload if isinstance(payload, str) else json.dumps(payload)).encode()
    except ValueError, KeyError, RecursionError:
        raise SettingsError(f'{place}: expected an object with "topic" and "payload"') from None


def _split_line(line: bytes) -> tuple[bytes, bytes]:
    topic, _, payload = line.partition(b" ")
    if b" " not in payload or _LINE_PROTOCOL.fullmatch(payload):
        return topic, payload
    if (match := _DOCUMENT.fullmatch(line)) and (_is_json(match[2]) or match[2].strip() in (b"{", b"[")):
        return match[1], match[2]  # The topic ends where the JSON begins.
    if len(line) < 1000 and (match := _LEVEL_AFTER_SPACE.fullmatch(line)):
        return match[1], match[2]  # A slash after a space shows that the topic continues.
    # In `home/Guest room 21.5`, the words before the number are taken for the end of the topic.
    if match := re.fullmatch(rb"(\S+(?: [^\W\d]\w*)+) ([-+]?[\d.]+|true|false|ON|OFF)", line):
        return match[1], match[2]
    return topic, payload


def _is_strict_json(text: bytes) -> bool:
    """Like `_is_json()` and several times faster, but return False for NaN and other extensions."""
    try:
        msgspec.json.decode(text)
    except DECODE_ERRORS:
        return False
    return True


def _is_json(text: bytes) -> bool:
    try:
        json.loads(text)
    except ValueError, RecursionError:
        return False
    return True


def _count_continued_lines(payload: bytes, lines: list[bytes], start: int) -> int:
    """Return how many lines from `start` on belong to the payload."""
    following = (lines[number] for number in range(start, min(start + _CONTINUED_LINES_MAX, len(lines))))
    if payload.startswith((b"{", b"[")) and not _is_json(payload):
        rest = [*takewhile(_JSON_LINE.match, following)]
        return len(rest) if _is_json(b"\n".join([payload, *rest])) else 0
    if _LINE_PROTOCOL.fullmatch(payload):
        return len([*takewhile(_is_bare_point, following)])
    return 0


def _is_bare_point(line: bytes) -> bool:
    """Return True for a line of line protocol that has no topic in front of it."""
    has_topic = b"/" in re.split(rb"[ ,]", line)[0] or _LINE_PROTOCOL.fullmatch(line.partition(b" ")[2])
    return not has_topic and _LINE_PROTOCOL.fullmatch(line) is not None
