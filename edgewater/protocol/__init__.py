"""The protocol between devices and servers: message formats, names, topics, sharding and deduplication.

`dedup.py` holds the rules by which each row reaches the lake exactly once. In this package an "epoch" is a producer
session (one opening of a device's spool), and a "seq" is the sequence number of a batch within it.
"""
