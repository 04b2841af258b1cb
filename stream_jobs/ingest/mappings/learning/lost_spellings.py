"""Name the texts of traced samples that are stored as numbers which are written differently."""

from collections.abc import Iterator, Sequence

from edgewater.errors import quote_value
from stream_jobs.ingest.mappings.decoding.spellings import format_number
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.formats.delimited_text import is_decimal

from .samples import Finding
from .tracing import Trace

_SHOWN_READINGS_MAX = 200


def check_spellings(mapping: Mapping, traces: Sequence[Trace]) -> Iterator[Finding]:
    """List spellings such as `1.10`. They are no reason for a question, because most of them are measurements."""
    examples: dict[str, str] = {}
    for trace in traces:
        for name, text in _list_lost_spellings(mapping, trace):
            if len(examples) < _SHOWN_READINGS_MAX:
                examples.setdefault(name, f"{quote_value(text)} in {name} is read as {format_number(float(text))}")

    if examples:
        yield Finding("left out", f"the spelling of numbers ({', '.join(examples.values())}; `texts` keeps it)")


def _list_lost_spellings(mapping: Mapping, trace: Trace) -> Iterator[tuple[str, str]]:
    rule = mapping.rule_for(trace.sample.topic) or mapping.rules[0]
    text_names = {row.name for row in trace.rows if isinstance(row.value, str)}

    for path, value, use in trace.leaves:
        is_text = mapping.format not in ("msgpack", "cbor", *mapping.decoders)
        is_plain_number = not path and type(value) is float and is_text
        text = trace.sample.payload.decode(errors="replace").strip() if is_plain_number else value
        if not isinstance(text, str) or not is_decimal(text) or text in rule.values:
            continue
        if text in (repr(float(text)), format_number(float(text))):
            continue

        for number in use.stored_in:
            if (name := trace.rows[number].name) not in text_names:
                yield name, text
