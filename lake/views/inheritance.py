"""Decide what a child inherits from its gateway: the site and each label, unless the child has its own.

What is set for all devices (`*`) comes last. Inherited values are never stored.
"""

from collections.abc import Collection, Iterable, Mapping

from edgewater.protocol.names import CHILD_SEPARATOR, get_gateway


class InheritedValues(dict[str, str]):
    """A child's registry values, of which the `inherited_keys` come from its gateway. `own` is all without them."""

    __slots__ = ("inherited_keys", "own")
    inherited_keys: frozenset[str]
    own: Mapping[str, str]


def is_inheritable(key: str) -> bool:
    """Return True for the site and for labels. `label.x.unit` is the unit of a reading."""
    return key == "site" or (key.startswith("label.") and key.count(".") == 1)


def inherit_values(
    child: Mapping[str, str], gateway: Mapping[str, str], defaults: Mapping[str, str]
) -> Mapping[str, str]:
    """Return the values that apply to a child, given the registry's entries for it, its gateway and all devices."""
    own = {**defaults, **child}
    inherited = {key: value for key, value in gateway.items() if is_inheritable(key) and key not in child}
    if not inherited:
        return own

    values = InheritedValues(own | inherited)
    values.inherited_keys = frozenset(inherited)
    values.own = own
    return values


def get_own_values(values: Mapping[str, str]) -> Mapping[str, str]:
    """Return the values that a device would have if it inherited nothing."""
    return values.own if isinstance(values, InheritedValues) else values


def get_inherited_keys(values: Mapping[str, str]) -> frozenset[str]:
    """Return the keys whose values a device has from its gateway."""
    return values.inherited_keys if isinstance(values, InheritedValues) else frozenset()


def add_children(changed: Collection[str], devices: Iterable[str]) -> set[str]:
    """Return the devices that an edit of `changed` can affect: those, and their children in `devices`."""
    gateways = set(changed)
    return gateways | {device for device in devices if get_gateway(device) in gateways}


def build_gateway_sql(device: str) -> str:
    """Return SQL for the gateway of the device in the column `device`. It is null for a device that is not a child."""
    return f"nullif(split_part({device}, '{CHILD_SEPARATOR}', 1), {device})"
