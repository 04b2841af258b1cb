"""What Prometheus reads of a stack: its status document as metrics, so that both always say the same.

Counters are those of the parts since each started, so they begin at 0 when a part is started again, which `rate` and
`increase` know. Devices are counted; their names are labels only for who asks for them, since each makes a series of
its own for ever. **Bounds**: as the status document.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

__all__ = ["METRICS", "Disk", "metrics_text"]

METRICS = {
    "edgewater_problems": ("gauge", "Problems that `edgewater status` names."),
    "edgewater_parts": ("gauge", "Processes of a part that are in this state."),
    "edgewater_part_restarts_total": ("counter", "How often a part was started again."),
    "edgewater_part_memory_bytes": ("gauge", "Resident memory of a part."),
    "edgewater_disk_free_bytes": ("gauge", "Room on the disk that has the stack or its lake."),
    "edgewater_disk_size_bytes": ("gauge", "Size of that disk."),
    "edgewater_mqtt_connections": ("gauge", "Clients of the embedded MQTT broker."),
    "edgewater_mqtt_messages_total": ("counter", "Messages that the embedded MQTT broker received."),
    "edgewater_mqtt_dropped_messages_total": ("counter", "Messages that the embedded MQTT broker did not pass on."),
    "edgewater_bridge_rows_total": ("counter", "Rows of devices that are durable in the log."),
    "edgewater_bridge_batches_total": ("counter", "Batches of devices that are durable in the log."),
    "edgewater_bridge_duplicates_total": ("counter", "Messages that the log had already."),
    "edgewater_bridge_refused_total": ("counter", "Messages that had no room; devices send them again."),
    "edgewater_bridge_in_flight_bytes": ("gauge", "Messages on their way into the log."),
    "edgewater_bridge_brokers": ("gauge", "MQTT brokers of a bridge, by the state of its connection."),
    "edgewater_worker_rows_total": ("counter", "Rows that a job has landed in the lake."),
    "edgewater_worker_lag_records": ("gauge", "Records of the log that a job has not landed yet."),
    "edgewater_worker_freshness_seconds": ("summary", "Age of the last half minute's rows when they could be queried."),
    "edgewater_worker_dead_letters_total": ("counter", "Batches that could not be written; see `dead-letters list`."),
    "edgewater_worker_skipped_rows_total": ("counter", "Rows that will never come; see the table `skipped`."),
    "edgewater_worker_failing_steps": ("gauge", "Steps of a job that fail now."),
    "edgewater_function_calls_total": ("counter", "Calls of a function on this machine."),
    "edgewater_function_failed_calls_total": ("counter", "Calls of a function on this machine that raised."),
    "edgewater_function_rows_total": ("counter", "Rows that a function on this machine returned."),
    "edgewater_devices": ("gauge", "Devices that have been heard."),
    "edgewater_devices_silent": ("gauge", "Devices that have fallen silent."),
    "edgewater_devices_with_problem": ("gauge", "Devices that report a problem."),
    "edgewater_devices_with_backlog": ("gauge", "Devices that hold batches which the log does not have."),
    "edgewater_devices_backlog_bytes": ("gauge", "What these batches take."),
    "edgewater_device_seen_timestamp_seconds": ("gauge", "When a device was heard last."),
    "edgewater_device_silent": ("gauge", "Whether a device has fallen silent."),
    "edgewater_device_rows_total": ("counter", "Rows of a device that are durable in the log."),
    "edgewater_device_backlog_bytes": ("gauge", "What a device holds that the log does not have."),
    "edgewater_device_dropped_rows_total": ("counter", "Rows that a device's full spool gave up."),
}
"""Name -> its type, and what it says."""

Sample = tuple[str, dict[str, str], float | int | None]
_AGENT = "agent-"


class Disk(NamedTuple):
    """Of the file system that holds something."""

    holds: str
    free_bytes: int
    size_bytes: int


def metrics_text(document: Mapping[str, Any], disks: list[Disk], *, devices: bool = False) -> str:
    """The metrics in Prometheus' text format; `devices`: with one series for each device, under its name."""
    found: dict[str, dict[str, float | int]] = {name: {} for name in METRICS}
    for name, labels, value in _samples(document, disks, devices=devices):
        if value is not None:
            place = _labels(labels)
            # What has the same labels is one thing to who reads it: two agents, without their names.
            found[name][place] = found[name].get(place, 0) + value
    lines = []
    for name, (kind, says) in METRICS.items():
        if found[name]:
            lines += [f"# HELP {name} {_escaped(says)}", f"# TYPE {name} {kind}"]
            lines += [f"{name}{labels} {value}" for labels, value in found[name].items()]
    return "\n".join(lines) + "\n"


def _samples(document: Mapping[str, Any], disks: list[Disk], *, devices: bool) -> Iterator[Sample]:
    yield "edgewater_problems", {}, len(document["problems"])
    for part in document["processes"]:
        name = part["name"]
        if name.startswith(_AGENT) and not devices:
            name = "agent"
        yield "edgewater_parts", {"part": name, "state": part["state"]}, 1
        yield "edgewater_part_restarts_total", {"part": name}, part["restarts"]
        yield "edgewater_part_memory_bytes", {"part": name}, part["memory_bytes"]
    for disk in disks:
        yield "edgewater_disk_free_bytes", {"holds": disk.holds}, disk.free_bytes
        yield "edgewater_disk_size_bytes", {"holds": disk.holds}, disk.size_bytes
    yield from _flow(document)
    for one in document["functions"]:
        of = {"function": one["name"]} | ({"device": one["device"]} if devices else {})
        yield "edgewater_function_calls_total", of, one["calls"]
        yield "edgewater_function_failed_calls_total", of, one["failed"]
        yield "edgewater_function_rows_total", of, one["rows"]
    counts = document["devices"]
    yield "edgewater_devices", {}, counts["known"]
    for key in ("silent", "with_problem", "with_backlog", "backlog_bytes"):
        yield f"edgewater_devices_{key}", {}, counts[key]
    for one in counts["devices"] if devices else ():
        of = {"device": one["device"]}
        yield "edgewater_device_seen_timestamp_seconds", of, one["seen_at"]
        yield "edgewater_device_silent", of, int(one["silent"])
        yield "edgewater_device_rows_total", of, one["rows"]
        yield "edgewater_device_backlog_bytes", of, one["backlog_bytes"]
        yield "edgewater_device_dropped_rows_total", of, one["rows_dropped"]


def _flow(document: Mapping[str, Any]) -> Iterator[Sample]:
    for one in document["brokers"]:
        of = {"part": one["name"]}
        yield "edgewater_mqtt_connections", of, one["connections"]
        yield "edgewater_mqtt_messages_total", of, one["messages"]
        yield "edgewater_mqtt_dropped_messages_total", of, one["dropped"]
    for one in document["bridges"]:
        of = {"part": one["name"]}
        for key in ("rows", "batches", "duplicates", "refused"):
            yield f"edgewater_bridge_{key}_total", of, one[key]
        yield "edgewater_bridge_in_flight_bytes", of, one["in_flight_bytes"]
        for broker in one["brokers"]:
            yield "edgewater_bridge_brokers", {**of, "state": broker["state"]}, 1
    for one in document["workers"]:
        of = {"part": one["name"]}
        for key in ("rows", "dead_letters", "skipped_rows"):
            yield f"edgewater_worker_{key}_total", of, one[key]
        yield "edgewater_worker_lag_records", of, one["lag_records"]
        for quantile, key in (("0.5", "freshness_p50_s"), ("0.99", "freshness_p99_s")):
            yield "edgewater_worker_freshness_seconds", {**of, "quantile": quantile}, one[key]
        yield "edgewater_worker_failing_steps", of, len(one["failing"])


def _labels(labels: Mapping[str, str]) -> str:
    text = ",".join(f'{name}="{_escaped(value, quotes=True)}"' for name, value in labels.items())
    return f"{{{text}}}" if text else ""


def _escaped(text: str, *, quotes: bool = False) -> str:
    text = text.replace("\\", r"\\").replace("\n", r"\n")
    return text.replace('"', r"\"") if quotes else text
