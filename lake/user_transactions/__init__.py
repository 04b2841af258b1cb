"""Transactions that user programs run on several tables.

`transaction` collects the changes, `predicates` validates `where` conditions, and `row_deletion` rewrites the files
that lose rows. `schema_evolution` checks whether a column may be widened, and `table_migration` rewrites the table when
it is. `commit` commits with retries, using the two-phase commit of `lake.transaction_log`.
"""
