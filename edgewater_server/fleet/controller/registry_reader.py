"""Print a lake's device registry as JSON: `python -m edgewater_server.fleet.controller.registry_reader LAKE`."""

import sys

import msgspec

from edgewater.errors import EdgewaterError
from edgewater.protocol.names import get_gateway
from lake.commits import open_commits
from lake.devices.last_seen import list_seen_devices
from lake.devices.registry import ALL_DEVICES, make_metadata_lookup, read_registry
from lake.devices.tombstones import TOMBSTONES_POSITION, decode_tombstones

from .registry import Registry


def read_fleet_registry(location: str) -> Registry:
    """Return the registry of the lake at `location`, with the devices that have only sent rows.

    Children are left out. They run no agent, so a rollout to `all` would wait for them forever.
    """
    with open_commits(location) as lake:
        snapshot = lake.snapshot(merged=False)
        entries = read_registry(snapshot)
        get_values = make_metadata_lookup(entries)
        names = {*entries, *list_seen_devices(snapshot)[0]} - {"", ALL_DEVICES}
        tombstones = decode_tombstones(lake.read_position(*TOMBSTONES_POSITION).state)
    return Registry(
        {name: dict(get_values(name)) for name in sorted(names) if not get_gateway(name)},
        dict(get_values(ALL_DEVICES)),
        {name: at_us / 1e6 for name, at_us in tombstones.items()},
    )


if __name__ == "__main__":
    try:
        sys.stdout.buffer.write(msgspec.json.encode(read_fleet_registry(sys.argv[1])))
    except (EdgewaterError, OSError) as error:
        sys.exit(str(error))
