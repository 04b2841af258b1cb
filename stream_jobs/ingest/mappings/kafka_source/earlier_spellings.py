"""Read strings as releases up to 0.9 did, to finish a chunk that one of them had in flight when it was killed.

Such a chunk's batches must be rebuilt exactly, because some of them may be in the log. The plan's digest confirms that.

Limits: this covers the strings of readings, and not columns, Sparkplug's floats or a preset's changed defaults.
"""

import re

from edgewater.protocol.reading_values import looks_like_id
from stream_jobs.ingest.mappings.decoding.json_fast_path import ConvertedString
from stream_jobs.ingest.mappings.decoding.reading_collector import TopicRoute

_INFINITY = re.compile(r"[+-]?inf(inity)?", re.IGNORECASE)
_PLAIN_NUMBER = re.compile(r"[0-9eE.+-]+")
_EXACT_INTEGER_MAX = 1 << 53


class EarlierTopicRoute(TopicRoute):
    """An id and an infinity are only numbers, and a value with a decimal comma or a fixed unit is only a text."""

    __slots__ = ()

    def convert_string(self, value: str) -> ConvertedString:
        number, text = super().convert_string(value)
        if text is None:
            return number, None

        bare = text.strip()
        if _INFINITY.fullmatch(bare):
            keeps_text = self.declares_strings and text not in ("Infinity", "-Infinity")
            return float(bare), text if keeps_text else None
        if number is None or not _PLAIN_NUMBER.fullmatch(bare):
            return None, text

        is_long_integer = abs(number) > _EXACT_INTEGER_MAX and bare.lstrip("+").isdecimal()
        if looks_like_id(bare) and not (self.declares_strings or is_long_integer):
            return number, None
        return number, text
