"""Convert a stack's status document into Prometheus metrics, so that the metrics always agree with `status`.

Counters restart at 0 when their service restarts, which `rate` and `increase` handle. By default devices are only
counted. Their names become labels only on request, because each name creates a permanent time series.

`prometheus_client` is not used: it would replace only the few lines that escape and join the text, and it prints every
integer as a float (`500.0`, `5.2e+10`).
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from edgewater_server.status.report_types import ConditionEntry, StatusReport

METRICS = {
    "edgewater_problems": ("gauge", "Problems that `edgewater status` reports."),
    "edgewater_problem": ("gauge", "Problems, by the service that reports them and by what they are about."),
    "edgewater_warnings": ("gauge", "Warnings that `edgewater status` reports."),
    "edgewater_warning": ("gauge", "Warnings, by the service that reports them and by what they are about."),
    "edgewater_alarms_open": ("gauge", "Alarms that are open."),
    "edgewater_hosts": ("gauge", "Hosts of a cluster, by their state and release."),
    "edgewater_parts": ("gauge", "Processes of a service that are in this state."),
    "edgewater_part_restarts_total": ("counter", "Restarts of a service."),
    "edgewater_part_memory_bytes": ("gauge", "Resident memory of a service."),
    "edgewater_disk_free_bytes": ("gauge", "Free space on the disk of the stack or its lake."),
    "edgewater_disk_size_bytes": ("gauge", "Size of the disk of the stack or its lake."),
    "edgewater_mqtt_connections": ("gauge", "Clients of the embedded MQTT broker."),
    "edgewater_mqtt_messages_total": ("counter", "Messages that the embedded MQTT broker received."),
    "edgewater_mqtt_dropped_messages_total": ("counter", "Messages that the embedded MQTT broker dropped."),
    "edgewater_bridge_rows_total": ("counter", "Rows of devices that are durable in the log."),
    "edgewater_bridge_batches_total": ("counter", "Batches of devices that are durable in the log."),
    "edgewater_bridge_duplicates_total": ("counter", "Duplicate messages that were already in the log."),
    "edgewater_bridge_refused_total": ("counter", "Messages rejected for lack of capacity; devices resend them."),
    "edgewater_bridge_in_flight_bytes": ("gauge", "Size of the messages that are being appended to the log."),
    "edgewater_bridge_brokers": ("gauge", "MQTT brokers of a bridge, by the state of its connection."),
    "edgewater_source_lag_records": ("gauge", "Records of a Kafka topic that its mapping has not read yet."),
    "edgewater_worker_rows_total": ("counter", "Rows that a job has written to the lake."),
    "edgewater_worker_lag_records": ("gauge", "Records of the log that a job has not committed yet."),
    "edgewater_worker_freshness_seconds": ("summary", "Age of rows when they became queryable, over the last 30 s."),
    "edgewater_worker_dead_letters_total": ("counter", "Batches that could not be written; see `dead-letters list`."),
    "edgewater_worker_skipped_rows_total": ("counter", "Rows that will never arrive; see the table `skipped`."),
    "edgewater_worker_failing_steps": ("gauge", "Steps of a job that are currently failing."),
    "edgewater_function_calls_total": ("counter", "Calls of a function on this machine."),
    "edgewater_function_failed_calls_total": ("counter", "Calls of a function on this machine that raised."),
    "edgewater_function_rows_total": ("counter", "Rows that a function on this machine returned."),
    "edgewater_devices": ("gauge", "Devices that have been seen."),
    "edgewater_devices_silent": ("gauge", "Devices that have fallen silent."),
    "edgewater_devices_with_problem": ("gauge", "Devices that report a problem."),
    "edgewater_devices_with_stuck_call": ("gauge", "Devices on which a function does not return."),
    "edgewater_devices_with_dropped_rows": ("gauge", "Devices that have dropped rows since their agent started."),
    "edgewater_devices_with_backlog": ("gauge", "Devices with batches that are not in the log yet."),
    "edgewater_devices_backlog_bytes": ("gauge", "Size of all batches on devices that are not in the log yet."),
    "edgewater_device_seen_timestamp_seconds": ("gauge", "When a device was last seen."),
    "edgewater_device_silent": ("gauge", "Whether a device has fallen silent."),
    "edgewater_device_rows_total": ("counter", "Rows of a device that are durable in the log."),
    "edgewater_device_backlog_bytes": ("gauge", "Size of a device's batches that are not in the log yet."),
    "edgewater_device_dropped_rows_total": ("counter", "Rows that a device dropped because its spool was full."),
}
"""The type and help text of each metric."""

Sample = tuple[str, dict[str, str], float | int | None]
_AGENT = "agent-"


class DiskUsage(NamedTuple):
    """The usage of one file system. `holds` is "stack" or "lake"."""

    holds: str
    free_bytes: int
    size_bytes: int


def format_metrics(document: StatusReport, disks: list[DiskUsage], *, devices: bool = False) -> str:
    """Return the metrics in Prometheus' text format. With `devices`, add series that are labelled by device."""
    values: dict[str, dict[str, float | int]] = {name: {} for name in METRICS}
    for name, labels, value in _iter_samples(document, disks, devices=devices):
        if value is not None:
            label_text = _format_labels(labels)
            # Samples with the same labels are summed, for example those of two agents without their device names.
            values[name][label_text] = values[name].get(label_text, 0) + value
    lines = []
    for name, (kind, help_text) in METRICS.items():
        if values[name]:
            lines += [f"# HELP {name} {_escape(help_text)}", f"# TYPE {name} {kind}"]
            lines += [f"{name}{labels} {value}" for labels, value in values[name].items()]
    return "\n".join(lines) + "\n"


def _iter_samples(document: StatusReport, disks: list[DiskUsage], *, devices: bool) -> Iterator[Sample]:
    yield from _iter_health_samples(document, devices=devices)
    for host in document["hosts"]:
        yield "edgewater_hosts", {"host": host["name"], "state": host["state"], "release": host["release"]}, 1
    for service in document["processes"]:
        name = _get_part_label(service["name"], devices=devices)
        yield "edgewater_parts", {"part": name, "state": service["state"]}, 1
        yield "edgewater_part_restarts_total", {"part": name}, service["restarts"]
        yield "edgewater_part_memory_bytes", {"part": name}, service["memory_bytes"]
    for disk in disks:
        yield "edgewater_disk_free_bytes", {"holds": disk.holds}, disk.free_bytes
        yield "edgewater_disk_size_bytes", {"holds": disk.holds}, disk.size_bytes
    yield from _iter_pipeline_samples(document)
    for function in document["functions"]:
        labels = {"function": function["name"]} | ({"device": function["device"]} if devices else {})
        yield "edgewater_function_calls_total", labels, function["calls"]
        yield "edgewater_function_failed_calls_total", labels, function["failed"]
        yield "edgewater_function_rows_total", labels, function["rows"]
    counts = document["devices"]
    yield "edgewater_devices", {}, counts["known"]
    yield "edgewater_devices_silent", {}, counts["silent"]
    yield "edgewater_devices_with_problem", {}, counts["with_problem"]
    yield "edgewater_devices_with_stuck_call", {}, counts["with_stuck_call"]
    yield "edgewater_devices_with_dropped_rows", {}, counts["with_dropped_rows"]
    yield "edgewater_devices_with_backlog", {}, counts["with_backlog"]
    yield "edgewater_devices_backlog_bytes", {}, counts["backlog_bytes"]
    for device in counts["devices"] if devices else ():
        labels = {"device": device["device"]}
        yield "edgewater_device_seen_timestamp_seconds", labels, device["seen_at"]
        yield "edgewater_device_silent", labels, int(device["silent"])
        yield "edgewater_device_rows_total", labels, device["rows"]
        yield "edgewater_device_backlog_bytes", labels, device["backlog_bytes"]
        yield "edgewater_device_dropped_rows_total", labels, device["rows_dropped"]


def _get_part_label(service: str, *, devices: bool) -> str:
    return "agent" if service.startswith(_AGENT) and not devices else service


def _iter_health_samples(document: StatusReport, *, devices: bool) -> Iterator[Sample]:
    yield "edgewater_problems", {}, len(document["problems"])
    yield "edgewater_warnings", {}, len(document["warnings"])
    yield "edgewater_alarms_open", {}, document["alarms_open"]
    for condition in document["conditions"]:
        if condition["level"] != "note":
            metric = "edgewater_problem" if condition["level"] == "problem" else "edgewater_warning"
            yield metric, _build_health_labels(condition, devices=devices), 1


def _build_health_labels(entry: ConditionEntry, *, devices: bool) -> dict[str, str]:
    name = entry["name"]
    if entry["kind"] == "service":
        name = _get_part_label(name, devices=devices)
    elif entry["kind"] == "device" and not devices:
        name = ""
    return {"part": _get_part_label(entry["part"], devices=devices), "kind": entry["kind"], "name": name}


def _iter_pipeline_samples(document: StatusReport) -> Iterator[Sample]:
    for broker in document["brokers"]:
        labels = {"part": broker["name"]}
        yield "edgewater_mqtt_connections", labels, broker["connections"]
        yield "edgewater_mqtt_messages_total", labels, broker["messages"]
        yield "edgewater_mqtt_dropped_messages_total", labels, broker["dropped"]
    for bridge in document["bridges"]:
        labels = {"part": bridge["name"]}
        yield "edgewater_bridge_rows_total", labels, bridge["rows"]
        yield "edgewater_bridge_batches_total", labels, bridge["batches"]
        yield "edgewater_bridge_duplicates_total", labels, bridge["duplicates"]
        yield "edgewater_bridge_refused_total", labels, bridge["refused"]
        yield "edgewater_bridge_in_flight_bytes", labels, bridge["in_flight_bytes"]
        for connection in bridge["brokers"]:
            yield "edgewater_bridge_brokers", {**labels, "state": connection["state"]}, 1
        for source in bridge["kafka_sources"]:
            source_labels = {**labels, "mapping": source["mapping"], "topic": source["topic"]}
            yield "edgewater_source_lag_records", source_labels, source["lag_records"]
    for worker in document["workers"]:
        labels = {"part": worker["name"]}
        yield "edgewater_worker_rows_total", labels, worker["rows"]
        yield "edgewater_worker_dead_letters_total", labels, worker["dead_letters"]
        yield "edgewater_worker_skipped_rows_total", labels, worker["skipped_rows"]
        yield "edgewater_worker_lag_records", labels, worker["lag_records"]
        yield "edgewater_worker_freshness_seconds", {**labels, "quantile": "0.5"}, worker["freshness_p50_s"]
        yield "edgewater_worker_freshness_seconds", {**labels, "quantile": "0.99"}, worker["freshness_p99_s"]
        yield "edgewater_worker_failing_steps", labels, len(worker["failing"])


def _format_labels(labels: Mapping[str, str]) -> str:
    text = ",".join(f'{name}="{_escape(value, quotes=True)}"' for name, value in labels.items())
    return f"{{{text}}}" if text else ""


def _escape(text: str, *, quotes: bool = False) -> str:
    text = text.encode(errors="replace").decode()  # A file's name may have bytes that are not UTF-8.
    text = text.replace("\\", r"\\").replace("\n", r"\n")
    return text.replace('"', r"\"") if quotes else text
