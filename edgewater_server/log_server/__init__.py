"""The embedded log: one process that speaks the Kafka protocol and keeps record batches in segment files.

Run it with `edgewater log run`; what it does and does not promise is in docs/internals/log.md.

**Delivery**: acks=all is answered after fdatasync, readers see synced records only; one node, no replication, no
transactions.
"""
