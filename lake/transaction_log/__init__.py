"""The lake's transaction log: one sequence of records, one state that says which of them count, and who acts on it.

`records` is the format, `log_state` the rules, `checkpoint` a state in a file, `log` the sequence in storage, `lease`
when an applier may be replaced, `coordinator` the steps prepare, decide, apply, publish. The specification is
docs/internals/transaction-log.md.
"""
