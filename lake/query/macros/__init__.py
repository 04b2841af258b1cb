"""The SQL macros that Edgewater adds to DuckDB: time buckets, regular series, states and counters."""
