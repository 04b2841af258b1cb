"""The lake's transaction log: a sequence of records that makes changes to several Delta tables atomic.

`records` defines the format, `log_state` the rules that accept or reject a record, and `checkpoint` the saved state.
`log` reads and appends records in storage. `lease` decides when the leader may be replaced, and `coordinator` commits,
applies and publishes. The specification is docs/internals/transaction-log.md.
"""
