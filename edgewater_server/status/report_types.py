"""The structure of the status report, which `edgewater status --json` prints. Scripts rely on these keys.

Times are Unix seconds, rates are per second, sizes are bytes, and unknown values are None. `part` is the name of the
service that reported an entry.
"""

from typing import NotRequired, TypedDict

from edgewater.status.conditions import Level
from edgewater.status.services import DeploymentProblem, ExportBacklog, OpenAlarm
from edgewater.status.unread_topics import UnreadTopicEntry

__all__ = [
    "AlertEntry",
    "BridgeStats",
    "BrokerConnection",
    "BrokerStats",
    "ConditionEntry",
    "DeploymentProblem",
    "DeviceCounts",
    "DeviceSection",
    "DeviceStats",
    "FunctionStats",
    "HostEntry",
    "HttpStats",
    "LakeStats",
    "MaintenanceStats",
    "OpenAlarm",
    "PartitionProgress",
    "ProblemEntry",
    "ProcessStatus",
    "ReceiverFailure",
    "StackSummary",
    "StatusReport",
    "StepFailure",
    "TableEntry",
    "WarningEntry",
    "WorkerStats",
]


class StackSummary(TypedDict):
    """The state and the addresses of `edgewater up`."""

    state: str
    since: float | None
    mqtt_url: str
    http_urls: list[str]
    bootstrap_servers: str
    lake: str


class HostEntry(TypedDict):
    """A host of a cluster. `state` is running, starting, stopped or lost, or unknown if the reader is cut off."""

    name: str
    state: str
    release: str
    broker: str
    heard_at: float | None
    is_own: bool
    local_devices: list[str]
    """The devices whose agents its `up` runs."""


class ProcessStatus(TypedDict):
    """A service's process. `detail` says what prevents it from working, and `wrote` is the time of its last status."""

    name: str
    kind: str
    state: str
    detail: str
    pid: int | None
    alive: bool
    since: float | None
    wrote: float | None
    restarts: int | None
    memory_bytes: int | None


class BrokerStats(TypedDict):
    """The counters of the embedded MQTT broker."""

    name: str
    connections: int
    messages: int
    dropped: int
    last_drop: str
    last_drop_at: float | None
    handshakes_refused: int


class BrokerConnection(TypedDict):
    """A bridge's connection to one MQTT broker."""

    broker: str
    state: str


class HttpStats(TypedDict):
    """The HTTP requests of a mapping. If `mapping` is "", they are those without a valid token or valid HTTP."""

    mapping: str
    url: str
    accepted: int
    refused: int
    last_accepted_at: float | None
    last_refusal: str


class KafkaSourceStats(TypedDict):
    """A mapping of a Kafka topic. `lag_records` counts the unread offsets, and is None while that is unknown."""

    mapping: str
    topic: str
    state: str
    lag_records: int | None


class BridgeStats(TypedDict):
    """The counters of a bridge, which moves rows from MQTT to the log."""

    name: str
    rows_per_s: float | None
    rows: int
    batches: int
    in_flight_bytes: int
    brokers: list[BrokerConnection]
    duplicates: int
    refused: int
    dead_letters: int
    http: list[HttpStats]
    kafka_sources: list[KafkaSourceStats]
    mapping_roles: dict[str, str]
    """The role of a mapping service for each mapping that it does not run alone: owner, standby or undecided."""


class StepFailure(TypedDict):
    """A failing step of a job, and the number of batches that it sent to the dead letters."""

    step: str
    batches: int
    last_error: str
    at: float | None


class PartitionProgress(TypedDict):
    """A worker's position in one partition of the log."""

    partition: int
    offset: float | None
    end: float | None
    lag: float | None


class WorkerStats(TypedDict):
    """The counters of a worker, which moves rows from the log to the lake."""

    name: str
    job: str
    rows_per_s: float | None
    rows: int
    lag_records: int | None
    keys: int
    queries: int
    freshness_p50_s: float | None
    freshness_p99_s: float | None
    last_transaction: int
    applied_transaction: int
    dead_letters: int
    skipped_rows: int
    failing: list[StepFailure]
    partitions: list[PartitionProgress]


class TableEntry(TypedDict):
    """A derived table or a broken view. `problem` says why it has stopped, `notes` how it is behind or incomplete."""

    part: str
    table: str
    job: str
    kind: str
    refresh: str
    queries_see: str
    problem: str
    notes: str


class FunctionStats(TypedDict):
    """The counters of a function of an agent on this machine."""

    part: str
    device: str
    name: str
    state: str
    version: str
    trigger: str
    url: str
    calls: int
    failed: int
    rows: int
    last_error: str


class LakeStats(TypedDict, total=False):
    """The lake's last transaction and dead letter count, or an `error`. It is empty if the lake was not read."""

    directory: str
    transaction: int
    transaction_at: float | None
    dead_letters: int
    error: str


class AlertEntry(TypedDict):
    """A message from a service to the operator. `at` is None for a condition that still holds."""

    part: str
    at: float | None
    text: str


class ReceiverFailure(TypedDict):
    """A receiver that alarms, results or calls do not reach."""

    part: str
    name: str
    reason: str


class ProblemEntry(TypedDict):
    """A line of `problems`, with the `kind` and `name` of what it is about. A `mild` one affects only some devices.

    `key` stays the same for as long as the problem lasts, and `since` is its start.
    """

    key: str
    part: str
    kind: str
    name: str
    device: str
    mild: bool
    since: float | None
    text: str


class ConditionEntry(ProblemEntry):
    """A condition of any level. `ok`, `problems`, `problem_details`, `warnings` and `notes` follow from these."""

    level: Level


class WarningEntry(TypedDict):
    """A warning or a note, with the `kind` and `name` of what it is about."""

    part: str
    setting: str
    kind: str
    name: str
    nearest: str
    job: str
    text: str


class DeviceStats(TypedDict):
    """One device. The backlog and dropped rows are None until it reports them. `usual_s` is its usual interval."""

    device: str
    part: str
    seen_at: float | None
    rows: int
    reported_at: float | None
    backlog_batches: int | None
    backlog_bytes: int | None
    rows_dropped: int | None
    dropped_at: float | None
    problem: str
    problem_at: float | None
    """Since when it has reported a problem without a break."""
    stuck_call: str
    ended: bool
    silent: bool
    usual_s: float | None
    send_interval_s: float | None
    """The interval that a metered or sleeping device has reported."""
    agent_version: str
    reconnects: int
    """The connections after the first one since its agent started."""
    new_in: NotRequired[str]
    """The mapping that has seen the device, until its second transmission."""
    offline_at: NotRequired[float]
    """Since when it is offline by its last will or its availability messages, unless it only sleeps as usual."""


class DeviceCounts(TypedDict):
    """The totals over all devices."""

    known: int
    silent: int
    with_backlog: int
    with_problem: int
    with_stuck_call: int
    with_dropped_rows: int
    backlog_batches: int
    backlog_bytes: int


class DeviceSection(DeviceCounts):
    """The totals, and the most relevant devices. The list may be shorter than `known`."""

    devices: list[DeviceStats]


class MaintenanceStats(TypedDict):
    """`log_kept_from` maps each partition of the log to [first retained offset, who or what retains it]."""

    log_kept_from: dict[str, list[int | str]]


class StatusReport(TypedDict):
    """The whole report. `stack` is None if the services were not started by `edgewater up`."""

    directory: str
    at: float
    ok: bool
    conditions: list[ConditionEntry]
    problems: list[str]
    problem_details: list[ProblemEntry]
    warnings: list[WarningEntry]
    notes: list[WarningEntry]
    unread_topics: list[UnreadTopicEntry]
    stack: StackSummary | None
    hosts: list[HostEntry]
    processes: list[ProcessStatus]
    brokers: list[BrokerStats]
    bridges: list[BridgeStats]
    workers: list[WorkerStats]
    tables: list[TableEntry]
    functions: list[FunctionStats]
    lake: LakeStats
    alarms: list[AlertEntry]
    alarm_rules: int
    alarms_open: int
    open_alarms: list[OpenAlarm]
    exports: list[ExportBacklog]
    failing_receivers: list[ReceiverFailure]
    devices: DeviceSection
    deployment_problems: list[DeploymentProblem]
    upkeep: MaintenanceStats
