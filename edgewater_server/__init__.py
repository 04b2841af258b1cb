"""The server-side services (console, alarms, gateway, brokers), and the supervisor that runs them as a stack."""

from __future__ import annotations

from edgewater.import_guard import load_ours

for _package in ("edge_agent", "lake", "stream_jobs"):
    load_ours(_package)
