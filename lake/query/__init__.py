"""Run SQL on a snapshot, and format the results.

`engine` runs DuckDB over `relations` within a `deadline`, and `errors` explains failures. `result` holds the rows,
which `output_formats` writes as text or files and `result_charts` draws.
"""
