"""How Edgewater is run: brokers, log clusters and whole stacks as processes, each started and ended by its id."""

from __future__ import annotations

from edgewater.import_guard import load_ours

for _package in ("edge_agent", "lake", "stream_jobs"):
    load_ours(_package)
