"""Find the topics that fill a shared space, for the reports of what it has dropped."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import NamedTuple

_TOPICS_MAX = 256
_TOPIC_CHARACTERS_MAX = 256
"""More than a report shows."""
_PREFIX_LEVELS_MAX = 8


class TopicCount(NamedTuple):
    topic: str
    count_min: int


class TopicCounter:
    """Count messages by topic in bounded memory, with the algorithm of Misra and Gries.

    A count is never too high, and too low by less than the number of all messages divided by _TOPICS_MAX.
    """

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()

    def add(self, topic: str) -> None:
        topic = topic[:_TOPIC_CHARACTERS_MAX]
        if topic in self._counts or len(self._counts) < _TOPICS_MAX:
            self._counts[topic] += 1
        else:
            self._counts = Counter({other: count - 1 for other, count in self._counts.items() if count > 1})

    def find_commonest(self) -> TopicCount | None:
        if not self._counts:
            return None
        return TopicCount(*self._counts.most_common(1)[0])


class Prefix(NamedTuple):
    """The first levels of some topics, as a filter such as `plant/pump/#`, and the size of their messages."""

    topic_filter: str
    size: int


def find_commonest_prefix(sizes: Mapping[str, int]) -> Prefix | None:
    """Return the longest prefix that has over half of the topics' total size, or else the largest first level."""
    total_size = sum(sizes.values())
    commonest = None
    topics = list(sizes)
    for depth in range(1, _PREFIX_LEVELS_MAX + 1):
        groups = _group_by_prefix(topics, depth)
        if not groups:
            break

        group_sizes = Counter({prefix: sum(sizes[topic] for topic in group) for prefix, group in groups.items()})
        [(prefix, size)] = group_sizes.most_common(1)
        if commonest is not None and 2 * size <= total_size:
            break
        commonest = Prefix(f"{prefix}/#", size)
        topics = groups[prefix]
    return commonest


def _group_by_prefix(topics: list[str], depth: int) -> dict[str, list[str]]:
    """Group the topics by their first `depth` levels, and leave out those that have fewer."""
    groups = defaultdict(list)
    for topic in topics:
        levels = topic.split("/", depth)[:depth]
        if len(levels) == depth:
            groups["/".join(levels)].append(topic)
    return groups
