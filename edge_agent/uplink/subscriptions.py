"""What one connection listens at for functions, so that each of them gets each message once where filters overlap.

A broker may send a message once for each subscription that it matches (MQTT 3.1.1, 3.3.5), and sends retained ones so.
With MQTT 5 each copy says whose it is. Without that, nothing is subscribed that a wider filter brings already; two
filters of which neither holds the other (`a/+/c`, `a/b/+`) still get two copies from such a broker. What a broker keeps
comes with a SUBSCRIBE only, so for a function that came later the filter that serves it is asked for again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from edge_agent.functions.topic_filter import covers

__all__ = ["Subscriptions"]


class Subscriptions:
    """Decides what to subscribe to and what to leave."""

    def __init__(self) -> None:
        self.identified = False
        """Whether copies say for which subscription they come."""
        self._settled = False
        """Whether there is nothing to do until functions want something else, or the broker answers."""
        self._wanted: tuple[str, ...] = ()
        self._asked: dict[str, int | None] = {}
        self._refused: set[str] = set()
        self._granted: set[str] = set()
        self._numbered: list[str] = []

    def want(self, filters: tuple[str, ...]) -> tuple[list[str], list[str]]:
        """(filters to subscribe to, filters to leave) now that functions want `filters`, each its own. What a wider one
        replaces is left when the broker has granted that: better a message twice than none."""
        if self._settled and filters == self._wanted:
            return [], []
        new = Counter(filters) - Counter(self._wanted)
        self._wanted, self._settled = filters, True
        needed = [each for each in dict.fromkeys(filters) if each not in self._refused]
        if not self.identified:
            needed = [each for each in needed if not any(each != other and covers(other, each) for other in needed)]
        there = self._granted.issuperset(needed)
        left = [each for each in self._granted if each not in needed] if there else []
        for each in left:
            self._granted.remove(each)
            del self._asked[each]
        return [each for each in needed if each not in self._asked or any(self._serves(each, one) for one in new)], left

    def repeat(self, topic_filter: str) -> None:
        """Treat a wanted filter as new in the next `want`."""
        self._wanted = tuple(wanted for wanted in self._wanted if wanted != topic_filter)
        self._settled = False

    def _serves(self, topic_filter: str, wanted: str) -> bool:
        return topic_filter == wanted if self.identified else covers(topic_filter, wanted)

    def number(self, topic_filter: str) -> int:
        """The identifier for a subscription."""
        if topic_filter not in self._numbered:
            self._numbered.append(topic_filter)
        return self._numbered.index(topic_filter) + 1

    def numbered(self, identifiers: Iterable[int]) -> tuple[str, ...]:
        """The filters for which a message came; for the network thread."""
        return tuple(self._numbered[each - 1] for each in identifiers if 0 < each <= len(self._numbered))

    def asked(self, topic_filter: str, message_id: int | None) -> None:
        """The SUBSCRIBE of a filter is on its way."""
        self._asked[topic_filter] = message_id

    def answered(self, message_id: int, refused: str) -> list[str]:
        """The broker's answer came; the wanted filters that it settles."""
        found = next((name for name, number in self._asked.items() if number == message_id), None)
        if found is None:
            return []
        (self._refused if refused else self._granted).add(found)
        self._settled = False
        return [found] if refused else [each for each in dict.fromkeys(self._wanted) if self._serves(found, each)]
