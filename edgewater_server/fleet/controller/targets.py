"""Parse the targets of a deployment, which are a selector that names no children."""

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import check_device, get_gateway
from lake.devices.selector import Selector, parse_selector

from .fleet import Fleet


def parse_targets(fleet: Fleet, deployment: str, text: str) -> Selector:
    """Raise RejectError if `text` is invalid, or asks for children, which run no agent."""
    # A value with a `*` that is in use means itself, so that no deployment spreads to other sites by it.
    known_values = set[tuple[str, str]]()
    if "*" in text:
        for values in fleet.require_registry().devices.values():
            known_values.update(values.items())
        if deployment in fleet.deployments:
            for selector in fleet.deployments[deployment].head_spec.selectors:
                known_values.update(selector.conditions)

    targets = parse_selector(text, known_values)
    for name in sorted(targets.literal_names):
        check_device(name)
    if pattern := next(filter(get_gateway, targets.names), ""):
        raise RejectError(f"{quote_value(pattern)} selects children, which take no deployments; name their gateway")
    return targets
