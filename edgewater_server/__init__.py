"""The server-side services (console, alarms, gateway, brokers), and the supervisor that runs them as a stack."""

from edgewater.import_guard import import_own_package

for _package in ("edge_agent", "lake", "stream_jobs"):
    import_own_package(_package)
