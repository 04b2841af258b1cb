"""List the topics and permissions that an administrator must provide, for `edgewater cluster topics`."""

from edgewater.protocol.topics import LOG_STATUS
from edgewater.text.plurals import count_of
from edgewater.text.tables import align_columns

from .acls import ADMIN_OPERATIONS, list_acl_rules
from .status_topic import STATUS_TOPIC_SPEC
from .topic_checks import IN_SYNC_MIN, REPLICAS, TopicSpec, required_topics


def format_requirements(partitions: int, message_bytes_max: int) -> list[str]:
    """Return the lines that describe the topics and each service's permissions."""
    lines = []
    for name, spec in required_topics(partitions, message_bytes_max).items():
        lines += _format_topic(name, spec)
    return [
        *lines,
        *_format_topic(LOG_STATUS, STATUS_TOPIC_SPEC, " (optional; it carries the status between machines)"),
        "",
        f"With {REPLICAS} or more brokers, the others need {REPLICAS} replicas, min.insync.replicas={IN_SYNC_MIN} and",
        "unclean.leader.election.enable=false. max.message.bytes may be higher.",
        "",
        *_format_permissions(),
        "",
        "DescribeConfigs can be replaced by [kafka_client] accept_unreported_settings.",
    ]


def _format_topic(name: str, spec: TopicSpec, note: str = "") -> list[str]:
    settings = [f"  {key}={value}" for key, value in spec.configs.items()]
    return [f"{name}: {count_of(spec.partitions, 'partition')}{note}", *settings]


def _format_permissions() -> list[str]:
    operations: dict[tuple[str, str], list[str]] = {}
    for rule in list_acl_rules():
        if rule.allowed and rule.operation not in ADMIN_OPERATIONS:
            resource = f"{rule.kind.lower()} {rule.name}{' (prefix)' if rule.prefix else ''}"
            operations.setdefault((rule.service.removeprefix("service:"), resource), []).append(rule.operation)
    rows = [(*key, ", ".join(dict.fromkeys(names))) for key, names in sorted(operations.items())]
    return align_columns([("service", "resource", "operations"), *rows])
