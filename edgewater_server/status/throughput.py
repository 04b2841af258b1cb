"""Extract the throughput statistics of bridges, workers, MQTT brokers and functions from their status files."""

from collections.abc import Callable

from edgewater.status.agent import AgentStatus
from edgewater.status.base import Status
from edgewater.status.brokers import MqttStatus
from edgewater.status.ingest import MappingStatus, SourceStatus
from edgewater.status.jobs import WorkerStatus

from .observation import StackObservation
from .report_types import (
    BridgeStats,
    BrokerStats,
    FunctionStats,
    HttpStats,
    KafkaSourceStats,
    PartitionProgress,
    WorkerStats,
)

_REST_S_MAX = 2.5
"""A bridge or worker to which nothing happens may keep its status for almost this long."""


def _compute_rate[S: Status](new: S, old: S | None, get_count: Callable[[S], int], now_s: float) -> float | None:
    """Return a counter's increase per second between two statuses of the same process, or None."""
    # In a container, the next process has the same pid.
    if old is None or (new.pid, new.started_at) != (old.pid, old.started_at):
        return None

    seconds = new.at - old.at
    if seconds == 0 and now_s - new.at < _REST_S_MAX:
        return 0.0
    if seconds <= 0:
        return None
    return round(max(0.0, (get_count(new) - get_count(old)) / seconds), 1)


def get_bridge_stats(
    name: str, status: SourceStatus, now: StackObservation, before: StackObservation | None
) -> BridgeStats:
    """Return the statistics of a bridge, which moves rows from MQTT to the log."""
    earlier = None if before is None else before.get_status(name, SourceStatus)
    return {
        "name": name,
        "rows_per_s": _compute_rate(status, earlier, lambda source: source.durable_rows, now.at_s),
        "rows": status.durable_rows,
        "batches": status.durable_batches,
        "in_flight_bytes": status.in_flight_bytes,
        "brokers": [{"broker": broker["broker"], "state": broker["state"]} for broker in status.brokers],
        "duplicates": status.duplicates,
        "refused": status.refused,
        "dead_letters": status.dead_letters,
        "http": _list_http_stats(status),
        "kafka_sources": _list_kafka_sources(status) if now.alive.get(name) else [],
        "mapping_roles": _get_mapping_roles(status),
    }


def _list_kafka_sources(status: SourceStatus) -> list[KafkaSourceStats]:
    entries = status.mappings if isinstance(status, MappingStatus) else ()
    return [
        {
            "mapping": entry["mapping"],
            "topic": entry["kafka"],
            "state": entry.get("state", ""),
            "lag_records": entry.get("lag_records"),
        }
        for entry in entries
        if "kafka" in entry and entry.get("role", "owner") == "owner"
    ]


def _get_mapping_roles(status: SourceStatus) -> dict[str, str]:
    entries = status.mappings if isinstance(status, MappingStatus) else ()
    return {entry["mapping"]: entry["role"] for entry in entries if "role" in entry}


def _list_http_stats(status: SourceStatus) -> list[HttpStats]:
    if not isinstance(status, MappingStatus) or status.http is None:
        return []

    port = status.http
    entries = [entry for entry in status.mappings if entry.get("http") and entry.get("role") != "standby"]
    if port["refused"]:
        entries.append({"mapping": "", "refused": port["refused"], "last_refusal": port["last_refusal"]})

    return [
        {
            "mapping": entry["mapping"],
            "url": port["url"],
            "accepted": entry.get("messages", 0),
            "refused": entry.get("refused", 0),
            "last_accepted_at": entry.get("last_message_at"),
            "last_refusal": entry.get("last_refusal", ""),
        }
        for entry in entries
    ]


def get_worker_stats(
    name: str, status: WorkerStatus, now: StackObservation, before: StackObservation | None
) -> WorkerStats:
    """Return the statistics of a worker, which moves rows from the log to the lake."""
    earlier = None if before is None else before.get_status(name, WorkerStatus)
    partitions: list[PartitionProgress] = [
        {
            "partition": int(number),
            "offset": partition["offset"],
            "end": partition["end"],
            "lag": partition["lag"],
        }
        for number, partition in status.partitions.items()
    ]
    lags = [partition["lag"] for partition in status.partitions.values() if partition["lag"] is not None]
    percentiles = status.freshness

    return {
        "name": name,
        "job": status.job or name,
        "rows_per_s": _compute_rate(status, earlier, lambda worker: worker.rows_landed, now.at_s),
        "rows": status.rows_landed,
        "lag_records": sum(lags) if lags else None,
        "keys": status.keys,
        "queries": status.queries,
        "freshness_p50_s": percentiles.get("p50_s"),
        "freshness_p99_s": percentiles.get("p99_s"),
        "last_transaction": status.last_transaction,
        "applied_transaction": status.applied_transaction,
        "dead_letters": status.dead_letters,
        "skipped_rows": status.skipped_rows,
        "failing": [
            {
                "step": failure["step"],
                "batches": failure["batches"],
                "last_error": failure["last_error"],
                "at": failure.get("at"),
            }
            for failure in status.failing
        ],
        "partitions": sorted(partitions, key=lambda partition: partition["partition"]),
    }


def get_broker_stats(name: str, status: MqttStatus) -> BrokerStats:
    """Return the embedded MQTT broker's counts of connections, messages and dropped messages."""
    drop = status.last_drop
    return {
        "name": name,
        "connections": status.connections,
        "messages": status.messages_received,
        "dropped": status.dropped,
        "last_drop": "" if drop is None else drop["text"],
        "last_drop_at": None if drop is None else drop["at"],
        "handshakes_refused": status.handshakes_refused,
    }


def list_function_stats(observation: StackObservation) -> list[FunctionStats]:
    """Return the statistics of the local agents' functions since each agent started."""
    return [
        {
            "part": name,
            "device": agent.device,
            "name": function["name"],
            "state": function["state"],
            "version": function["version"],
            "trigger": function["trigger"],
            "url": function.get("url", ""),
            "calls": function["calls"],
            "failed": function["failed"],
            "rows": function["rows"],
            "last_error": function["last_error"],
        }
        for name, agent in observation.select_alive(AgentStatus).items()
        for function in agent.functions
    ]
