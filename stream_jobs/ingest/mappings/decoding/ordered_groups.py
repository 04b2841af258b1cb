"""Group the messages of a run without changing the order of any device's messages. No I/O."""

from collections.abc import Hashable, Iterable, Sequence


def group_in_order[Key: Hashable](
    keys: Sequence[Key], devices: Iterable[str | None]
) -> list[tuple[Key, Sequence[int]]]:
    """Return groups of indexes that have the same key. A device that is None may be any of the others.

    >>> group_in_order("xyxyx", "abbac")
    [('x', [0]), ('y', [1, 3]), ('x', [2, 4])]
    """
    if keys.count(keys[0]) == len(keys):
        return [(keys[0], range(len(keys)))]

    groups: list[tuple[Key, list[int]]] = []
    positions_by_key: dict[Key, int] = {}
    positions_by_device: dict[str, int] = {}
    first_open = 0
    for index, (key, device) in enumerate(zip(keys, devices, strict=True)):
        position = positions_by_key.get(key, -1)
        earliest = len(groups) - 1 if device is None else positions_by_device.get(device, 0)
        if position < earliest or position < first_open:
            position = positions_by_key[key] = len(groups)
            groups.append((key, []))

        groups[position][1].append(index)
        if device is None:
            first_open = position
        else:
            positions_by_device[device] = position
    return [*groups]
