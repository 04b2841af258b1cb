"""Find what a device has and a restored store lacks, so that nothing goes back without the operator's consent.

A device echoes the origin of its code and of each value, which is the revision that asked for it. It is left alone
while one of them differs from the store's, unless the operator has set that item since the restore, or has chosen to
overwrite it. So repeating the lost commands is enough.

A device is examined if it reports a revision that the store does not know, or if its state has changed since the backup
that `edgewater restore` has put in place. Only the latter also reveals a lost removal, or a lost move to another site.
"""

from collections.abc import Mapping

from edgewater.errors import quote_value

from .devices import Device
from .revisions import Deployment
from .specs import CODE_ORIGIN, SpecIndex

_KEYS_SHOWN = 5
_OVERWRITE = "deploy to it with --overwrite"


def explain_left_alone(deployment: Deployment, index: SpecIndex, device: Device, values: Mapping[str, str]) -> str:
    """Return why the device must not be given the rules in `index`, or ""."""
    report = device.get_deployment(deployment.name)
    unknown = deployment.find_unknown_revision(report) if report else 0
    is_ahead = deployment.name in device.ahead
    if not unknown and not is_ahead:
        return ""

    restored_at = deployment.restored_at if is_ahead else unknown
    rule = index.find_code_rule(device.name, values)
    if rule is not None and rule.overwrites > restored_at:
        return ""

    wanted = index.find_origins(device.name, values)
    if report is None:
        was_removed = bool(wanted) and wanted[CODE_ORIGIN] <= restored_at
        return "it was removed from this device after the backup; remove or deploy it again" if was_removed else ""
    if (origins := device.report.origins.get(deployment.name)) is None:
        return f"it has changes that the server does not know, and cannot name them; {_OVERWRITE}" if unknown else ""

    # What the operator has set or unset again since the restore is meant to replace what the device has.
    restated = {key for key, origin in wanted.items() if origin > restored_at}
    restated |= index.find_unset_since(restored_at, device.name, values)
    lost = sorted(key for key in origins | wanted if origins.get(key) != wanted.get(key) and key not in restated)
    if not lost:
        return ""

    names = ["the code" if key == CODE_ORIGIN else quote_value(key) for key in lost[:_KEYS_SHOWN]]
    more = f" and {len(lost) - _KEYS_SHOWN:,} more" if len(lost) > _KEYS_SHOWN else ""
    return f"it has changes that the server does not know ({', '.join(names)}{more}); repeat them, or {_OVERWRITE}"
