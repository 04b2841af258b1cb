"""Let several mapping services have the same mappings. Each mapping has one owner, and the others stand by.

`election.py` chooses the owners, `group.py` takes part in the consumer group, and `links.py` tests what a service needs
for its work. `ownership.py` connects them to the service's sources.
"""
