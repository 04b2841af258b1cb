"""Extract the throughput statistics of bridges, workers, MQTT brokers and functions from their status files."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .raw_values import File, Observed, as_mappings, as_number, as_text, as_whole

__all__ = ["bridge_figures", "broker_figures", "function_figures", "worker_figures"]


def _rate(name: str, counter: str, now: Observed, before: Observed | None) -> float | None:
    """Return a counter's increase per second between two status files of the same process, or None."""
    new = now.files.get(name)
    old = None if before is None else before.files.get(name)
    if new is None or old is None or new.get("pid") != old.get("pid"):
        return None
    seconds = (as_number(new.get("at")) or 0.0) - (as_number(old.get("at")) or 0.0)
    if seconds <= 0:
        return None
    return round(max(0.0, (as_whole(new.get(counter)) - as_whole(old.get(counter))) / seconds), 1)


def bridge_figures(name: str, now: Observed, before: Observed | None) -> dict[str, Any]:
    """Return the statistics of a bridge, which moves rows from MQTT to the log."""
    file = now.files[name]
    return {
        "name": name,
        "rows_per_s": _rate(name, "durable_rows", now, before),
        "rows": as_whole(file.get("durable_rows")),
        "batches": as_whole(file.get("durable_batches")),
        "in_flight_bytes": as_whole(file.get("in_flight_bytes")),
        "brokers": [
            {"broker": as_text(broker.get("broker")), "state": as_text(broker.get("state"))}
            for broker in as_mappings(file.get("brokers"))
        ],
        "duplicates": as_whole(file.get("duplicates")),
        "refused": as_whole(file.get("refused")),
        "dead_letters": as_whole(file.get("dead_letters")),
    }


def worker_figures(name: str, now: Observed, before: Observed | None) -> dict[str, Any]:
    """Return the statistics of a worker, which moves rows from the log to the lake."""
    file = now.files[name]
    raw = file.get("partitions")
    partitions = [
        {"partition": int(number), **{key: as_number(partition.get(key)) for key in ("offset", "end", "lag")}}
        for number, partition in (raw.items() if isinstance(raw, dict) else ())
        if isinstance(partition, dict) and str(number).isdecimal() and str(number).isascii()
    ]
    lags = [as_whole(partition["lag"]) for partition in partitions if partition["lag"] is not None]
    freshness = file.get("freshness")
    percentiles: Mapping[str, Any] = freshness if isinstance(freshness, dict) else {}
    return {
        "name": name,
        "job": as_text(file.get("job")) or name,
        "rows_per_s": _rate(name, "rows_landed", now, before),
        "rows": as_whole(file.get("rows_landed")),
        "lag_records": sum(lags) if lags else None,
        "keys": as_whole(file.get("keys")),
        "queries": as_whole(file.get("queries")),
        "freshness_p50_s": as_number(percentiles.get("p50_s")),
        "freshness_p99_s": as_number(percentiles.get("p99_s")),
        "last_transaction": as_whole(file.get("last_transaction")),
        "applied_transaction": as_whole(file.get("applied_transaction")),
        "dead_letters": as_whole(file.get("dead_letters")),
        "skipped_rows": as_whole(file.get("skipped_rows")),
        "failing": [
            {
                "step": as_text(failure.get("step")),
                "batches": as_whole(failure.get("batches")),
                "last_error": as_text(failure.get("last_error")),
                "at": as_number(failure.get("at")),
            }
            for failure in as_mappings(file.get("failing"))
        ],
        "partitions": sorted(partitions, key=lambda partition: partition["partition"]),
    }


def broker_figures(name: str, now: Observed) -> dict[str, Any]:
    """Return the embedded MQTT broker's counts of connections, messages and dropped messages."""
    file = now.files[name]
    last = file.get("last_drop")
    drop: Mapping[str, Any] = last if isinstance(last, dict) else {}
    return {
        "name": name,
        "connections": as_whole(file.get("connections")),
        "messages": as_whole(file.get("messages_received")),
        "dropped": as_whole(file.get("dropped")),
        "last_drop": as_text(drop.get("text")),
        "last_drop_at": as_number(drop.get("at")),
    }


def function_figures(name: str, agent: File) -> list[dict[str, Any]]:
    """Return the statistics of a local agent's functions since the agent started."""
    return [
        {
            "part": name,
            "device": as_text(agent.get("device")),
            "name": as_text(function.get("name")),
            "state": as_text(function.get("state")),
            "version": as_text(function.get("version")),
            "trigger": as_text(function.get("trigger")),
            "url": as_text(function.get("url")),
            "calls": as_whole(function.get("calls")),
            "failed": as_whole(function.get("failed")),
            "rows": as_whole(function.get("rows")),
            "last_error": as_text(function.get("last_error")),
        }
        for function in as_mappings(agent.get("functions"))
    ]
