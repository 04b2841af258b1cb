"""The spellings under which a mapped device was heard in topics, such as `living room` for `living-room`. No I/O."""

SPELLING_US = 3_600_000_000
"""A spelling is dropped once only another one has been heard for this long, as after a rename."""
_SPELLINGS_MAX = 3

TopicNames = dict[str, int]
"""When each spelling was last heard."""


def merge_topic_names(first: TopicNames | None, second: TopicNames | None) -> TopicNames | None:
    """Return the current spellings of both, with the newest first."""
    if not first or not second:
        return first or second

    heard_us = {name: max(first.get(name, 0), second.get(name, 0)) for name in first | second}
    newest = sorted(heard_us, key=lambda name: -heard_us[name])[:_SPELLINGS_MAX]
    return {name: heard_us[name] for name in newest if heard_us[newest[0]] - heard_us[name] < SPELLING_US}
