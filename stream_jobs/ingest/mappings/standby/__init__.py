"""Let several mapping services have the same mappings. Each mapping has one owner, and the others stand by.

`election.py` chooses the owners, `group.py` takes part in the consumer group, and `links.py` times the failures of
a service's links. `source_ids.py` tells a standby from another site, and `conflicts.py` reports doubts about that.
`ownership.py` connects them to the service's sources.
"""
