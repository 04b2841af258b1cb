"""The worker consumes batches from the message log and writes them to the lake exactly once.

    faust_source -> service (buffering, timing, retries) -> decoding (deduplication) -> step -> step_commit -> lake

Faust handles group membership, partition assignment and fetching. Everything else is independent of Faust, and is
tested on lists of records.

Guarantees: the lake's transactions record what has been consumed. Rows, aggregates, dead letters, offsets and the
deduplication state change in one transaction, so after `kill -9` only uncommitted work is repeated.

Limits: the worker buffers `buffer_bytes_max` bytes of messages and processes one micro-batch at a time. At most one
committed transaction waits to be published.
"""
