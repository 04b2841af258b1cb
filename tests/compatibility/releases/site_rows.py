"""Decode messages with all mappings of a site. As a program, it does so with a release's code, from JSON to JSON."""

import json
import sys
from pathlib import Path

try:
    from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
    from stream_jobs.ingest.mappings.definition.config import parse_mappings
except ModuleNotFoundError:  # Releases up to 0.10 have these paths.
    from stream_jobs.mappings.decoding.decode import MessageDecoder
    from stream_jobs.mappings.definition.config import parse_mappings


def decode_site(tables, messages):
    """Return the rows as [mapping and topic, device, name, value]."""
    text = "".join(f'[[mappings]]\nname = "m{number}"\n{keys}\n' for number, keys in enumerate(tables))
    rows = []
    for mapping in parse_mappings(Path("m.toml"), text):
        decoder = MessageDecoder(mapping, 65536)
        for topic, message in messages:
            for item in decoder.decode(topic, json.dumps(message).encode(), 1_790_000_000_000_000):
                values = (*item.readings.items(), *item.texts.items())
                rows += [[f"{mapping.name} {topic}", item.device, name, value] for name, value in values]
    return rows


if __name__ == "__main__":
    sites, site_messages = json.load(sys.stdin)
    json.dump([decode_site(tables, site_messages) for tables in sites], sys.stdout)
