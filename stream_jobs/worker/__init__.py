"""The worker consumes batches from the message log and writes them to the lake exactly once.

    faust_source         fetches records from the message log
    service              buffers them, and decides when to write a micro-batch
    partition_restorer   restores the offset and the deduplication state of each assigned partition
    lake_writer          writes one micro-batch, with the next three modules
    step                 deduplicates and decodes the records (`decoding`), and runs the job's steps
    step_commit          commits the rows together with the partitions' positions
    publisher            makes the commit visible to readers

Faust handles group membership, partition assignment and fetching. Everything else is independent of Faust, and is
tested on lists of records.

Guarantees: the lake's transactions record what has been consumed. Rows, aggregates, dead letters, offsets and the
deduplication state change in one transaction, so after `kill -9` only uncommitted work is repeated.

Limits: the worker buffers `buffer_bytes_max` bytes of messages and processes one micro-batch at a time. At most one
committed transaction waits to be published.
"""
