"""Apply the selector of a `devices` command to the devices that a stack knows."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.topic_source import find_cluster, follow_cluster
from lake.devices.selector import parse_selector

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def select_devices(directory: Path, snapshot: InternalSnapshot, words: Sequence[str]) -> list[str]:
    """Return the selected devices that are registered, have rows or have connected. Raise RejectError if none is."""
    from lake.devices.last_seen import list_seen_devices
    from lake.devices.registry import ALL_DEVICES, make_metadata_lookup, read_registry

    entries = read_registry(snapshot)
    parsed = parse_selector(words, {item for entry in entries.values() for item in entry.values.items()})
    known = {*entries, *snapshot.devices(), *list_seen_devices(snapshot)[0], *list_connected_devices(directory)}

    selected = parsed.select(known - {"", ALL_DEVICES}, make_metadata_lookup(entries))
    if not selected:
        raise RejectError(f"no device matches {parsed}; `edgewater devices` lists them with their sites")
    return selected


def list_connected_devices(directory: Path) -> set[str]:
    """Return the devices that the stack's services know, which includes those that have sent no row yet."""
    from edgewater_server.status.device_stats import collect_all_devices

    cluster = find_cluster(directory, None)
    if cluster is None and not (directory / "run").is_dir():
        return set()
    with follow_cluster(directory, cluster, reads_registry=False):
        return set(collect_all_devices(observe_stack(directory)))
