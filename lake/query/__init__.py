"""Run SQL on a snapshot.

`name_resolution.py` finds the tables and views (`views/`) that a query names, and `syntax/` inspects its text.
`engine.py` runs DuckDB over them, with the macros in `macros/`.
`errors.py` explains failures. `result.py` holds the rows, which `lake.output` presents.
`confined/` runs the queries of network clients in processes of their own.
"""
