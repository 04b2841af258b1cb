"""Divide blocks of shards among bridges in proportion to their weights, and move as few as possible. No I/O.

This is consistent hashing with bounded loads. A block is a partition's shards or a single shard, and a bridge's load is
its number of shards. A bridge keeps the blocks that it has, up to its share. Each other block goes to the next bridge
on the ring that has room for it.

Guarantees: the result depends only on the arguments. An assignment that is complete and balanced stays as it is.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence

from edgewater.protocol.sharding import HashRing

TOLERANCE = 0.25
"""The fraction by which a bridge's load may differ from its share."""

Block = tuple[int, ...]
"""Shards that go to the same bridge."""


def balance_blocks(
    weights: Mapping[str, float], blocks: Sequence[Block], previous: Mapping[int, str]
) -> dict[int, str] | None:
    """Return the bridge of each shard, or None if some bridge would not be within TOLERANCE of its share.

    `previous` has the current bridge of each shard that has one. At least one weight must be positive.
    """
    active = {name: weight for name, weight in sorted(weights.items()) if weight}
    # A block that several bridges share is the cheapest to give away, because some of its shards move anyway.
    order = sorted(blocks, key=lambda block: (len(set(map(previous.get, block))), len(block)), reverse=True)
    balance = _Balance(active, order)

    # Each block starts with the bridge that already has most of its shards.
    for block in blocks:
        shard_counts = Counter(previous[shard] for shard in block if previous.get(shard) in active)
        if shard_counts:
            balance.assign(block, max(shard_counts, key=shard_counts.__getitem__))

    balance.place_unowned()
    balance.fill_underloaded()
    while not balance.is_even():
        if not balance.improve_worst():
            return None
    return {shard: name for block, name in balance.owners.items() for shard in block}


class _Balance:
    """An assignment in progress, which moves earlier blocks first. A bridge's excess is its load minus its share."""

    def __init__(self, weights: Mapping[str, float], blocks: Sequence[Block]) -> None:
        self._ring = HashRing(dict.fromkeys(weights, 1.0))  # The weights take effect through the shares.
        self._blocks = blocks
        shards_per_weight = sum(map(len, blocks)) / sum(weights.values())
        self._shares = {name: weight * shards_per_weight for name, weight in weights.items()}
        self._loads = dict.fromkeys(weights, 0)
        self.owners: dict[Block, str] = {}

    def assign(self, block: Block, name: str) -> None:
        if block in self.owners:
            self._loads[self.owners[block]] -= len(block)
        self.owners[block] = name
        self._loads[name] += len(block)

    def is_even(self) -> bool:
        return all(self._compute_deviation(name) <= TOLERANCE for name in self._shares)

    def _compute_excess(self, name: str) -> float:
        return self._loads[name] - self._shares[name]

    def _compute_deviation(self, name: str, added: int = 0) -> float:
        """Return the fraction by which the bridge would miss its share with `added` more shards."""
        return abs(self._loads[name] + added - self._shares[name]) / self._shares[name]

    def place_unowned(self) -> None:
        """Place the blocks that have no bridge. If no bridge has room for one, the emptiest takes it."""
        for block in self._blocks:
            if block not in self.owners:
                name = self._find_room(block, self._shares) or min(self._shares, key=self._compute_excess)
                self.assign(block, name)

    def fill_underloaded(self) -> None:
        """Give the bridges that have too little, such as new ones, the blocks that exceed the others' shares."""
        underloaded = [
            name
            for name in self._shares
            if self._compute_excess(name) < 0 and self._compute_deviation(name) > TOLERANCE
        ]
        for block in self._blocks:
            is_surplus = self._compute_excess(self.owners[block]) > len(block) / 2
            if is_surplus and (name := self._find_room(block, underloaded)):
                self.assign(block, name)

    def _find_room(self, block: Block, names: Iterable[str]) -> str | None:
        """Return the next of these bridges on the ring that the block would bring closer to its share, if any."""
        with_room = {name for name in names if self._compute_excess(name) <= -len(block) / 2}
        return self._ring.owner(f"shard-{block[0]}", among=with_room) if with_room else None

    def improve_worst(self) -> bool:
        """Bring the bridge that is furthest from its share closer, by a move or else a swap. Return False if none does.

        Both bridges end up closer than the worst one was, so repeating this comes to an end.
        """
        worst = max(self._shares, key=self._compute_deviation)
        for changes in (self._list_moves(worst), self._list_swaps(worst)):
            best = min(changes, key=self._rate_change, default=None)
            if best is not None and self._rate_change(best) < self._compute_deviation(worst):
                for block, name in best.items():
                    self.assign(block, name)
                return True
        return False

    def _list_moves(self, name: str) -> Iterator[dict[Block, str]]:
        for block, owner in self.owners.items():
            if owner == name:
                yield from ({block: other} for other in self._shares if other != name)
            else:
                yield {block: name}

    def _list_swaps(self, name: str) -> Iterator[dict[Block, str]]:
        own_blocks = [block for block, owner in self.owners.items() if owner == name]
        for block, owner in self.owners.items():
            if owner != name:
                yield from ({own: owner, block: name} for own in own_blocks if len(own) != len(block))

    def _rate_change(self, new_owners: Mapping[Block, str]) -> float:
        """Return the larger deviation of the two bridges that the change affects."""
        added: Counter[str] = Counter()
        for block, name in new_owners.items():
            added[self.owners[block]] -= len(block)
            added[name] += len(block)
        return max(self._compute_deviation(name, shards) for name, shards in added.items())
