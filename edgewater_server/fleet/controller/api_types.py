"""The JSON requests and responses of the controller's HTTPS API. `client.py` has the routes.

Times are Unix seconds. A digest is a SHA-256 in hexadecimal, and a release is named by the digest of its manifest.

Targets (`to`) are the text form of a selector (see `lake/devices/selector.py`).
"""

from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

RolloutState = Literal["running", "paused", "complete", "rolled back", "superseded"]

UPGRADE_OPT_IN = "sudo python3 BUNDLE.pyz install --accept-deployments --accept-upgrades"
"""The command with which a device of any version starts to accept upgrades."""

DeviceState = Literal[
    "running",  # It runs its desired revision.
    "waiting",  # It keeps the previous revision until its stage of the rollout starts.
    "updating",  # It is about to receive, is downloading, or is starting its desired revision.
    "trial",
    "failed",  # The revision failed its trial, and the device runs the previous one.
    "inconclusive",
    "blocked",  # The device cannot install the revision, for instance because its disk is full. This is no strike.
    "removing",
    "offline",
    "not accepting",  # The device has never reported to the controller, or has not opted in to upgrades.
    "unknown revision",  # It has changes that this controller has no record of, and is left alone.
]
MISSED_STATES = ("failed", "blocked", "inconclusive", "unknown revision")
"""The states in which a device does not get what was asked for, until something is done about it."""


class Change(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The options of every request that starts a rollout. A `trial_s` of None means the default length.

    Requests omit their defaults, because an older controller refuses the options that it does not know.
    """

    now: bool = False
    trial_s: float | None = None
    allow_silent: bool = False
    allow_changed_values: bool = False
    dry_run: bool = False


class DeployRequest(Change, frozen=True, kw_only=True, omit_defaults=True):
    """Deploy a release whose manifest and files have been uploaded. Without `to`, it goes to the present targets.

    With `overwrite`, devices lose the changes that they have and a restored controller lacks.
    `is_agent` marks a bundle. An older controller refuses that field, and so never sends a bundle as a function.
    """

    release: str
    to: str | None = None
    overwrite: bool = False
    is_agent: bool = False


class ConfigRequest(Change, frozen=True, kw_only=True, omit_defaults=True):
    """Set `values` (any JSON) and `secrets` for the devices in `to`, and delete the keys in `unset` for them."""

    to: str = "all"
    values: dict[str, Any] = {}
    secrets: dict[str, str] = {}
    unset: list[str] = []


class RolloutRequest(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Pause or resume the active rollouts.

    `by` is the console's user, for the history. `seen` is the revision of the last change that the caller knows of; the
    request is refused if there is a newer one.
    """

    by: Annotated[str, Meta(max_length=64)] = ""
    seen: int | None = None


class RollbackRequest(RolloutRequest, frozen=True, kw_only=True):
    """Return all devices at once to `revision`, or by default to the state before the last rollout."""

    revision: int | None = None


class RemoveRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """Remove the deployment from the devices in `to`, all at once."""

    to: str = "all"


class TargetDevice(Struct, frozen=True, kw_only=True):
    """A device that matches some targets. `platform` is as it last reported, or None if it accepts no deployments."""

    device: str
    online: bool
    accepts: bool
    platform: dict[str, Any] | None = None
    release: str = ""
    """The release of this deployment that the device runs, or ""."""


class ChangeResult(Struct, frozen=True, kw_only=True):
    """The revision that a request created, or would create, and the devices that it applies to.

    If `changed` is false, the request changes nothing and `revision` is the existing one.
    """

    revision: int
    changed: bool
    devices: list[TargetDevice]
    warnings: list[str] = []
    """Signs that a name in the request is misspelt."""


class Counters(Struct, frozen=True):
    """The calls, failed calls and rows of a deployment's functions over `duration_s`, added up over devices."""

    calls: int = 0
    errors: int = 0
    rows: int = 0
    duration_s: float = 0.0


class DeviceDeployment(Struct, frozen=True, kw_only=True):
    """One deployment on one device. `desired` and `reported` are revisions, and None means that it has none."""

    device: str
    deployment: str
    desired: int | None
    reported: int | None
    state: DeviceState
    detail: str = ""
    """The reason for the state, such as the function's last error. It comes from the device: escape it."""
    last_seen_at: float | None = None
    stage: int | None = None
    """The stage of the described rollout that started this device, counted from 1."""
    before: Counters = Counters()
    after: Counters = Counters()


class StageStatus(Struct, frozen=True, kw_only=True):
    """A stage that has started."""

    devices: int
    passed: int
    failed: int
    started_at: float
    ended_at: float | None = None


class RolloutStatus(Struct, frozen=True, kw_only=True):
    """The progress of a revision. `reason` says why it waits, is paused or was rolled back, or whom it has missed."""

    revision: int
    state: RolloutState
    reason: str = ""
    failure: str = ""
    """The first device that failed, and its reason."""
    stages: list[StageStatus] = []
    stage_count: int = 0
    rolled_back_to: int | None = None


class Target(Struct, frozen=True):
    """The release that the devices in `to` run, or None where the deployment was removed. The last match wins."""

    to: str
    release: str | None


class DeploymentStatus(Struct, frozen=True, kw_only=True):
    """A deployment with the rollout of its last change. `revision` is the one that a new device gets, if any."""

    name: str
    revision: int | None
    targets: list[Target]
    rollout: RolloutStatus
    states: dict[str, int]
    """The number of devices in each `DeviceState`."""
    before: Counters = Counters()
    after: Counters = Counters()
    devices: list[DeviceDeployment] = []
    """Empty in the list of all deployments."""
    other_rollouts: list[RolloutStatus] = []
    """The other rollouts that are running or paused."""
    undoable_revision: int | None = None
    """The revision that a rollback undoes if it names none, or None if such a rollback would be refused."""


class DeviceStatus(Struct, frozen=True, kw_only=True):
    """A device and its deployments."""

    device: str
    online: bool
    accepts: bool
    last_seen_at: float | None = None
    platform: dict[str, Any] | None = None
    deployments: list[DeviceDeployment] = []


class RevisionInfo(Struct, frozen=True, kw_only=True):
    """A line of the history. `change` reads like `version 07aa51c2e9d0b318 to site=north`, and holds no secret."""

    revision: int
    at: float
    user: str
    change: str
    state: RolloutState
    reason: str = ""
    failure: str = ""


class ConfigValue(Struct, frozen=True, kw_only=True):
    """A configured value. The `value` of a secret is always None."""

    key: str
    to: str
    value: Any = None
    secret: bool = False


class ErrorResponse(Struct, frozen=True):
    """The body of every response with a status of 400 or more."""

    error: str
