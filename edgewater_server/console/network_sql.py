"""The limits of one query from the network, which the console and its PostgreSQL port share."""

TIMEOUT_S = 30.0
MEMORY_BYTES = 500_000_000
