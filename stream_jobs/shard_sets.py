"""Write and read sets of shards: as ranges in settings and statuses, and as bitmaps in the bridges' consumer group."""

from edgewater import limits
from edgewater.errors import SettingsError, quote_value

GROUPED = "group"
"""The value of `shards` that lets the bridges' consumer group assign the shards."""


def parse_shards(text: str) -> frozenset[int]:
    """Parse shard numbers and ranges such as `0-127,200`. Raise SettingsError if the text is invalid."""
    shards: set[int] = set()
    for part in text.split(","):
        first, dash, last = part.strip().partition("-")
        last = last if dash else first
        if not first.isdecimal() or not last.isdecimal():
            raise SettingsError(
                f"shards is {quote_value(text)}; write {GROUPED}, or numbers and ranges such as 0-127,200"
            )
        shards.update(range(int(first), min(int(last), limits.SHARDS) + 1))
    if not shards or max(shards) >= limits.SHARDS:
        raise SettingsError(f"shards is {quote_value(text)}; shards are 0 to {limits.SHARDS - 1}")
    return frozenset(shards)


def format_shard_ranges(shards: frozenset[int]) -> str:
    """Format shards like `0-127,200`. This is the inverse of `parse_shards()`."""
    parts: list[str] = []
    for shard in sorted(shards):
        if shard - 1 in shards:
            parts[-1] = f"{parts[-1].partition('-')[0]}-{shard}"
        else:
            parts.append(str(shard))
    return ",".join(parts)


def encode_assignment(shards: frozenset[int]) -> bytes:
    """Encode shards as a hexadecimal bitmap, because tools treat the user data of an assignment as text."""
    return format(sum(1 << shard for shard in shards), f"0{limits.SHARDS // 4}x").encode()


def decode_assignment(data: bytes) -> frozenset[int]:
    """Decode the result of `encode_assignment()`. Invalid data yields no shards."""
    try:
        bits = int(data[: limits.SHARDS // 4], 16)
    except ValueError:
        return frozenset()
    return frozenset(shard for shard in range(limits.SHARDS) if bits >> shard & 1)
