"""Decide where a partition, a moved shard or a restored step continues, from what the lake has recorded."""
