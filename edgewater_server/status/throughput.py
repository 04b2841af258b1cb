"""Extract the throughput statistics of bridges, workers, MQTT brokers and functions from their status files."""

from __future__ import annotations

from .raw_values import StackObservation, StatusFields, as_int, as_mapping, as_mappings, as_number, as_string
from .report_types import BridgeStats, BrokerStats, FunctionStats, HttpStats, PartitionProgress, WorkerStats

__all__ = ["get_bridge_stats", "get_broker_stats", "get_function_stats", "get_worker_stats"]

_REST_S_MAX = 2.5
"""A bridge or worker to which nothing happens may keep its status for almost this long."""


def _compute_rate(name: str, counter: str, now: StackObservation, before: StackObservation | None) -> float | None:
    """Return a counter's increase per second between two status files of the same process, or None."""
    new = now.files.get(name)
    old = None if before is None else before.files.get(name)
    if new is None or old is None or new.get("pid") != old.get("pid"):
        return None
    if new.get("started_at") != old.get("started_at"):  # In a container, the next process has the same pid.
        return None
    seconds = (as_number(new.get("at")) or 0.0) - (as_number(old.get("at")) or 0.0)
    if seconds == 0 and now.at_s - (as_number(new.get("at")) or 0.0) < _REST_S_MAX:
        return 0.0
    if seconds <= 0:
        return None
    return round(max(0.0, (as_int(new.get(counter)) - as_int(old.get(counter))) / seconds), 1)


def get_bridge_stats(name: str, now: StackObservation, before: StackObservation | None) -> BridgeStats:
    """Return the statistics of a bridge, which moves rows from MQTT to the log."""
    file = now.files[name]
    return {
        "name": name,
        "rows_per_s": _compute_rate(name, "durable_rows", now, before),
        "rows": as_int(file.get("durable_rows")),
        "batches": as_int(file.get("durable_batches")),
        "in_flight_bytes": as_int(file.get("in_flight_bytes")),
        "brokers": [
            {"broker": as_string(broker.get("broker")), "state": as_string(broker.get("state"))}
            for broker in as_mappings(file.get("brokers"))
        ],
        "duplicates": as_int(file.get("duplicates")),
        "refused": as_int(file.get("refused")),
        "dead_letters": as_int(file.get("dead_letters")),
        "http": _list_http_stats(file),
    }


def _list_http_stats(file: StatusFields) -> list[HttpStats]:
    port = as_mapping(file.get("http"))
    entries = [entry for entry in as_mappings(file.get("mappings")) if entry.get("http")]
    if port.get("refused"):
        entries.append(port)
    return [
        {
            "mapping": as_string(entry.get("mapping")),
            "url": as_string(port.get("url")),
            "accepted": as_int(entry.get("messages")),
            "refused": as_int(entry.get("refused")),
            "last_accepted_at": as_number(entry.get("last_message_at")),
            "last_refusal": as_string(entry.get("last_refusal")),
        }
        for entry in entries
    ]


def get_worker_stats(name: str, now: StackObservation, before: StackObservation | None) -> WorkerStats:
    """Return the statistics of a worker, which moves rows from the log to the lake."""
    file = now.files[name]
    partitions: list[PartitionProgress] = [
        {
            "partition": int(number),
            "offset": as_number(partition.get("offset")),
            "end": as_number(partition.get("end")),
            "lag": as_number(partition.get("lag")),
        }
        for number, partition in as_mapping(file.get("partitions")).items()
        if isinstance(partition, dict) and str(number).isdecimal() and str(number).isascii()
    ]
    lags = [as_int(partition["lag"]) for partition in partitions if partition["lag"] is not None]
    percentiles = as_mapping(file.get("freshness"))
    return {
        "name": name,
        "job": as_string(file.get("job")) or name,
        "rows_per_s": _compute_rate(name, "rows_landed", now, before),
        "rows": as_int(file.get("rows_landed")),
        "lag_records": sum(lags) if lags else None,
        "keys": as_int(file.get("keys")),
        "queries": as_int(file.get("queries")),
        "freshness_p50_s": as_number(percentiles.get("p50_s")),
        "freshness_p99_s": as_number(percentiles.get("p99_s")),
        "last_transaction": as_int(file.get("last_transaction")),
        "applied_transaction": as_int(file.get("applied_transaction")),
        "dead_letters": as_int(file.get("dead_letters")),
        "skipped_rows": as_int(file.get("skipped_rows")),
        "failing": [
            {
                "step": as_string(failure.get("step")),
                "batches": as_int(failure.get("batches")),
                "last_error": as_string(failure.get("last_error")),
                "at": as_number(failure.get("at")),
            }
            for failure in as_mappings(file.get("failing"))
        ],
        "partitions": sorted(partitions, key=lambda partition: partition["partition"]),
    }


def get_broker_stats(name: str, now: StackObservation) -> BrokerStats:
    """Return the embedded MQTT broker's counts of connections, messages and dropped messages."""
    file = now.files[name]
    drop = as_mapping(file.get("last_drop"))
    return {
        "name": name,
        "connections": as_int(file.get("connections")),
        "messages": as_int(file.get("messages_received")),
        "dropped": as_int(file.get("dropped")),
        "last_drop": as_string(drop.get("text")),
        "last_drop_at": as_number(drop.get("at")),
    }


def get_function_stats(name: str, agent: StatusFields) -> list[FunctionStats]:
    """Return the statistics of a local agent's functions since the agent started."""
    return [
        {
            "part": name,
            "device": as_string(agent.get("device")),
            "name": as_string(function.get("name")),
            "state": as_string(function.get("state")),
            "version": as_string(function.get("version")),
            "trigger": as_string(function.get("trigger")),
            "url": as_string(function.get("url")),
            "calls": as_int(function.get("calls")),
            "failed": as_int(function.get("failed")),
            "rows": as_int(function.get("rows")),
            "last_error": as_string(function.get("last_error")),
        }
        for function in as_mappings(agent.get("functions"))
    ]
