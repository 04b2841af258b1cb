"""Sampled messages, the values in them, and what there is to say about a mapping for them."""

from collections.abc import Iterable, Iterator
from typing import Any, Literal, NamedTuple

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.decoding.payloads import DEPTH_MAX
from stream_jobs.ingest.mappings.formats.encodings import SERIALIZER_FORMATS
from stream_jobs.ingest.mappings.formats.parsers import get_parser

Keys = dict[str, Any]
"""The keys of a [[mappings]] table."""

LeafPath = tuple[str | int, ...]
"""The object keys and list indexes that lead to a value."""


class SampledMessage(NamedTuple):
    topic: str
    payload: bytes


class Sample(NamedTuple):
    topic: str
    payload: bytes
    value: Any
    """The parsed payload, or None if it is empty or cannot be parsed on its own."""


class Finding(NamedTuple):
    """A remark about a mapping. A warning is a doubt that no change of the mapping's keys is known to resolve."""

    kind: Literal["question", "warning", "assumed", "left out"]
    text: str
    answers: tuple[Keys, ...] = ()
    """Alternatives, each as the keys to change. An empty value removes its key, except a preset's `time`."""
    topic: str = ""
    """A topic whose samples show the problem."""
    subject: str = ""
    """What the problem is about. An answer works if no finding with this subject remains."""


def parse_sample(message: SampledMessage, payload_format: str) -> Sample:
    """Return the message with its value. An unreadable one has none, and the checks report it as a dead letter."""
    # A Sparkplug message depends on earlier ones. Its format leaves nothing to guess, and neither does a schema.
    has_parser = payload_format not in ("sparkplug", *SERIALIZER_FORMATS)
    try:
        value = get_parser(payload_format)(message.payload) if has_parser else None
    except DecodeError:
        value = None
    return Sample(*message, value)


def list_leaves(value: Any, path: LeafPath = ()) -> Iterator[tuple[LeafPath, Any]]:
    """Yield each value that is neither a container nor empty, with its path."""
    if isinstance(value, (dict, list)):
        if len(path) <= DEPTH_MAX:
            for key, child in value.items() if isinstance(value, dict) else enumerate(value):
                yield from list_leaves(child, (*path, key))
    elif value is not None and not (isinstance(value, str) and value.strip().lower() in ("", "nan")):
        yield path, value


def format_path(path: LeafPath, *, any_index: bool = False) -> str:
    """Return the path as a mapping spells it, or with `*` for each index."""
    return ".".join("*" if any_index and isinstance(step, int) else str(step) for step in path)


def list_some(texts: Iterable[object], count: int = 3) -> str:
    """Join the first few distinct texts, and say how many more there are."""
    distinct = [*dict.fromkeys(map(str, texts))]
    text = ", ".join(distinct[:count])
    if len(distinct) > count:
        text += f" and {len(distinct) - count} more"
    return text
