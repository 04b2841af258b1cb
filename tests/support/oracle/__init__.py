"""An oracle for queries: every answer of a lake must equal plain DuckDB's over the same rows in memory.

- `rows` generates rows, and `states` takes a lake through its physical states with them.
- `mirrored_lake` makes each change twice: in the lake and in the `reference`.
- `queries` generates SQL, and `checks` compares the answers of each way to read a lake.

To test another way to run SQL, pass it to `checks.check_sql`. To test another layout of files, add it to
`states.STATES`. `reference`, `queries` and `answers` import nothing of the product.
"""
