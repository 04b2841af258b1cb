"""The embedded log: a single-node server that speaks the Kafka protocol and stores record batches in segment files.

Run it with `edgewater log run`. docs/internals/log.md describes it in full.

Guarantees: a produce request with acks=all is acknowledged after fdatasync. Consumers see only synced records.

Limits: there is no replication, and transactions are not supported.
"""
