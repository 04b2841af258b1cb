"""The commands `edgewater lake ...` and `edgewater query`, and the read-only `edgewater dead-letters` commands."""
