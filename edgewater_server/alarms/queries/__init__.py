"""Evaluate the rules that query the lake at intervals: `sql`, `rises`, `falls` and `table`."""
