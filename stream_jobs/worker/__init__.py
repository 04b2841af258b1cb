"""The worker consumes batches from the message log and writes them to the lake exactly once.

    consuming/   fetches records from the message log, and buffers them
    service.py   the event loop, which passes them on in micro-batches; `assignment.py` holds its partitions
    positions/   restores the offset and the deduplication state of each assigned partition
    rows/        deduplicates and decodes the records, and runs the job's steps
    writing/     commits the rows together with the partitions' positions, and makes them visible to readers
    reporting/   the figures and warnings from which `status.py` builds the status

Faust handles group membership, partition assignment and fetching. Everything else is independent of Faust, and is
tested on lists of records.

Guarantees: the lake's transactions record what has been consumed. Rows, aggregates, dead letters, offsets and the
deduplication state change in one transaction, so after `kill -9` only uncommitted work is repeated.

Limits: the worker buffers `buffer_bytes_max` bytes of messages and processes one micro-batch at a time. At most one
committed transaction waits to be published.
"""
