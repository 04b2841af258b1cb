"""Check that the services write every key that the readers of their statuses look up.

A reader accepts a missing key, because another version may have written the status. A key that is renamed on one side
would therefore show as 0 or as no problem. Many keys appear only during a failure, so the check reads the source.
"""

from __future__ import annotations

import ast
import functools
import re
from collections import defaultdict

import pytest

from tests.repository.sources import ROOT, parse_file

_FILE = "edgewater.system.status_file:StatusFile.write"
_WORKER = "stream_jobs.worker."

WRITERS = {
    "agent": [_FILE, "edge_agent.agent:Agent.get_status_fields"],
    "function": ["edge_agent.functions.function_status:describe_function"],
    "broker": [
        "edgewater_server.mqtt_broker.broker:EmbeddedBroker.counters",
        "edgewater_server.mqtt_broker.denied_publishes:DenialTracker.status_fields",
    ],
    "drop": ["edgewater_server.mqtt_broker.denied_publishes:DenialTracker.record_drop"],
    "bridge": [
        "stream_jobs.bridge.service:BridgeService._write_status",
        "stream_jobs.bridge.counters:BridgeCounters",
        "stream_jobs.bridge.shard_assignment:ShardAssignment.status_fields",
    ],
    "bridge's broker": ["stream_jobs.bridge.broker_pool:BrokerPool.status_fields"],
    "mapping": ["stream_jobs.mappings.service:MappingService._write_status"],
    "mapping's broker": ["stream_jobs.mappings.service:MappingService._broker_statuses"],
    "Kafka mapping": ["stream_jobs.mappings.kafka_source:KafkaMapping.status"],
    "HTTP mapping": [
        "stream_jobs.mappings.http_source.source:HttpSource.get_mapping_status",
        "stream_jobs.mappings.message_handler:MappingCounters",
    ],
    "HTTP port": ["stream_jobs.mappings.http_source.source:HttpSource.get_status"],
    "worker": [
        f"{_WORKER}status:build_status_fields",
        f"{_WORKER}service:WorkerService._build_status",
        f"{_WORKER}process:_WorkerProcess._build_components",
        f"{_WORKER}job_names:JobNameWatch.fields",
    ],
    "job without consumer": [f"{_WORKER}process:_run_without_consumer"],
    "step engine": ["stream_jobs.engine.steps.step_engine:StepEngine.fields"],
    "engine": [f"{_WORKER}hosting.engine_process"],
    "partition": [f"{_WORKER}status:_describe_partition"],
    "freshness": [f"{_WORKER}freshness:FreshnessTracker.compute_quantiles"],
    "failing step": ["stream_jobs.jobs.failing_steps:FailingSteps.record_failure"],
    "failing stateful step": ["stream_jobs.engine.steps.step_engine:StepEngine._report"],
    "table": [f"{_WORKER}hosting.table_watch:TableWatch._describe"],
    "upkeep": ["lake.maintenance.report:MaintenanceReport.to_json", f"{_WORKER}log_trimming:LogTrimmer.fields"],
    "notice": [f"{_WORKER}view_watch:_find_broken_views"],
    "devices": [_FILE, "stream_jobs.presence.tracker:PresenceTracker.status_fields"],
    "device": [
        "stream_jobs.presence.tracked_device:TrackedDevice.status_fields",
        "stream_jobs.presence.tracker:PresenceTracker._describe",
        "edgewater_server.status.presence_lists:index_entries",
    ],
    "alarms": ["edgewater_server.alarms.service:AlarmService.get_status_fields"],
    "open alarm": ["edgewater_server.alarms.service:AlarmService._describe_open_alarms"],
    "controller": ["edgewater_server.controller.health:DeploymentHealth.get_status_fields"],
    "up": [_FILE, "edgewater_server.stack.up:UpCommand._write_status"],
    "log": ["edgewater_server.log_server.server:_build_status"],
    "alerts": [_FILE, "stream_jobs.service_alerts:ServiceAlertLog.get_status_fields"],
    "any": [_FILE],
}
"""The functions, classes and modules that write each kind of status, or of object in a status."""

READERS = {
    "alarm_summary:find_alarm_service": {"file": "alarms | any"},
    "alarm_summary:count_alarm_rules": {"_get_alarm_status": "alarms"},
    "alarm_summary:count_open_alarms": {"_get_alarm_status": "alarms"},
    "alarm_summary:list_open_alarms": {"_get_alarm_status": "alarms", "alarm": "open alarm"},
    "alarm_summary:list_failing_receivers": {"file": "alarms"},
    "coverage:find_missing_services": {"status": "worker"},
    "coverage:count_missing_shards": {"file": "bridge", "status": "mapping"},
    "coverage:_count_unserved_shards": {"status": "bridge"},
    "coverage:is_replaced": {"ended": "alarms | bridge | mapping | engine | worker", "status": "alarms"},
    "coverage:_get_mappings": {"status": "mapping", "mapping": "mapping & Kafka mapping & HTTP mapping"},
    "device_stats:read_presence_list": {"observation": "any"},
    "device_stats:_count_entries": {"entry": "device"},
    "device_stats:_rank_relevance": {"entry": "device"},
    "device_stats:_parse_devices": {"file": "agent"},
    "device_stats:_parse_presence": {"entry": "device"},
    "device_stats:_is_excused": {"entry": "device"},
    "device_stats:_parse_device": {"entry": "device"},
    "device_stats:_add_agent": {"file": "agent", "function": "function"},
    "device_warnings:list_grace_warnings": {"file": "devices | engine", "table": "table"},
    "presence_lists:index_entries": {"file": "devices", "entry": "device"},
    "presence_lists:read_service_devices": {"summary": "devices"},
    "presence_lists:_read_list_file": {"fields": "any"},
    "presence_lists:_rank_sighting": {"entry": "device"},
    "reader:_get_timestamp": {"file": "any"},
    "reader:_get_pids": {"file": "any"},
    "reader:get_lake_location": {"observation": "up"},
    "remote_services:_Process.has_stopped": {"self": "bridge & mapping & worker"},
    "report:build_status_report": {"stack": "up", "service": "up", "list_reporting": "broker | bridge | worker"},
    "report:_describe_stack": {"stack": "up"},
    "report:_collect_tables": {"observation": "engine", "table": "table"},
    "report:_collect_deployment_problems": {"observation": "controller", "entry": "controller"},
    "report:_describe_maintenance": {"observation": "worker", "upkeep": "upkeep"},
    "report:_collect_alerts": {"file": "any"},
    "retention:read_retention": {"service": "worker"},
    "service_alerts:parse_alerts": {"document": "alerts", "entry": "alerts"},
    "service_alerts:ServiceAlertWatch.get_new_alerts": {"document": "alerts"},
    "service_health:describe_process": {"file": "any | alarms", "service": "up"},
    "service_health:_derive_state": {"file": "agent & bridge & mapping & worker"},
    "service_health:_describe_blocker": {"file": "agent | bridge | worker"},
    "service_health:describe_agent_problem": {"file": "agent", "function": "function", "failing": "function"},
    "service_health:find_process_problems": {"stack": "up", "service": "up", "observation": "up & log"},
    "throughput:_compute_rate": {"new": "any", "old": "any"},
    "throughput:get_bridge_stats": {
        "file": "bridge",
        "_compute_rate": "bridge & mapping",
        "broker": "bridge's broker & mapping's broker",
    },
    "throughput:_list_http_stats": {"file": "mapping", "port": "HTTP port", "entry": "HTTP mapping"},
    "throughput:get_worker_stats": {
        "file": "worker | job without consumer | step engine",
        "_compute_rate": "worker & job without consumer & step engine",
        "percentiles": "freshness",
        "partition": "partition",
        "failure": "failing step & failing stateful step",
    },
    "throughput:get_broker_stats": {"file": "broker", "drop": "drop"},
    "throughput:get_function_stats": {"agent": "agent", "function": "function"},
    "topic_view:TopicView.merge": {"item": "bridge & mapping"},
    "warnings:_get_running_files": {"file": "agent & bridge & mapping & worker"},
    "warnings:collect_notices": {"file": "agent & worker", "notice": "notice"},
    "warnings:collect_warnings": {"file": "agent | worker | devices", "files": "up", "entry": "up | devices"},
    "warnings:_list_unreported_settings": {"file": "bridge & mapping"},
    "warnings:_list_sharing_warnings": {"file": "any"},
    "warnings:_describe_wrong_clock": {"entry": "devices"},
    "warnings:_has_every_service_checked": {"now": "up | agent", "service": "up"},
}
"""For each function in edgewater_server/status/, the writers of what each of its variables holds.

With `&`, each of the writers must write every key. With `|`, one of them must.
"""

_OTHER_DATA = (
    "data_directory:",
    "device_list:",
    "expectations:",
    "job_summary:",
    "report_text:",
    "reader:LakeStatsReader",
)
"""These read addresses, the lake or the finished report."""
_BY_SERVICE_NAME = ("files", "alive")
_KEY_ARGUMENTS = {"list_reporting": 0, "_compute_rate": 1}
"""The functions that look up a key for their caller, and the position of that argument."""


def list_definitions(module: ast.Module) -> dict[str, ast.AST]:
    definitions = {}
    for node in module.body:
        if isinstance(node, ast.FunctionDef | ast.ClassDef):
            definitions[node.name] = node
        if isinstance(node, ast.ClassDef):
            definitions |= {f"{node.name}.{item.name}": item for item in node.body if isinstance(item, ast.FunctionDef)}
    return definitions


def is_text(node: ast.AST | None) -> bool:
    return isinstance(node, ast.Constant) and isinstance(node.value, str)


@functools.cache
def find_written_keys(target: str) -> set[str]:
    """Return the fields of a dataclass, or the keys of dictionaries, item assignments and calls of `write`."""
    module, _, name = target.partition(":")
    tree = parse_file(ROOT / f"{module.replace('.', '/')}.py")
    scope = list_definitions(tree)[name] if name else tree
    if isinstance(scope, ast.ClassDef):
        return {ast.unparse(item.target) for item in scope.body if isinstance(item, ast.AnnAssign)}
    keys = set()
    for node in ast.walk(scope):
        if isinstance(node, ast.Dict):
            keys |= {key.value for key in node.keys if is_text(key)}
        elif isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Store):
            keys |= {key.value for key in ast.walk(node.slice) if is_text(key)}
        elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith(".write"):
            keys |= {keyword.arg for keyword in node.keywords if keyword.arg}
    return keys


def find_lookup(node: ast.AST) -> tuple[ast.expr, ast.expr] | None:
    """Return the container and the key of `container.get(key)` or `key in container`."""
    match node:
        case ast.Call(func=ast.Attribute(value=container, attr="get"), args=[key, *_]):
            return container, key
        case ast.Compare(left=key, ops=[ast.In() | ast.NotIn()], comparators=[container]):
            return container, key
        case ast.Call(func=ast.Name(id=name)) if name in _KEY_ARGUMENTS:
            return node.func, node.args[_KEY_ARGUMENTS[name]]
    return None


def find_variable(container: ast.expr) -> str:
    """Return the name with which an expression begins."""
    return re.match(r"\w*", ast.unparse(container))[0]


@functools.cache
def find_read_keys() -> dict[tuple[str, str], set[str]]:
    """Return the keys that are looked up, by function and variable."""
    keys = defaultdict(set)
    for path in (ROOT / "edgewater_server/status").glob("*.py"):
        for name, definition in list_definitions(parse_file(path)).items():
            reader = f"{path.stem}:{name}"
            if isinstance(definition, ast.ClassDef) or reader.startswith(_OTHER_DATA):
                continue
            for container, key in filter(None, map(find_lookup, ast.walk(definition))):
                if is_text(key) and not ast.unparse(container).endswith(_BY_SERVICE_NAME):
                    keys[reader, find_variable(container)].add(key.value)
    return dict(keys)


def list_written_keys(*kinds: str) -> set[str]:
    return {key for kind in kinds for target in WRITERS[kind] for key in find_written_keys(target)}


def test_every_reader_of_a_status_is_listed() -> None:
    assert set(find_read_keys()) == {(reader, variable) for reader in READERS for variable in READERS[reader]}


@pytest.mark.parametrize("reader", READERS)
def test_keys_that_a_reader_looks_up_are_written(reader: str) -> None:
    for variable, writers in READERS[reader].items():
        for alternatives in writers.split(" & "):
            unwritten = find_read_keys()[reader, variable] - list_written_keys(*alternatives.split(" | "))
            assert not unwritten, f"{reader} looks up {sorted(unwritten)} in {variable}; {alternatives} writes none"


def test_mapping_writes_the_keys_of_the_bridge_statistics_that_apply_to_it() -> None:
    read_keys = find_read_keys()["throughput:get_bridge_stats", "file"]
    assert read_keys - list_written_keys("mapping") == {"duplicates", "refused"}


@pytest.mark.parametrize(
    ("kind", "keys"),
    [
        ("agent", "ready stalled warnings"),
        ("bridge", "ready"),
        ("mapping", "ready mqtt log waiting_for"),
        ("worker", "stalled waiting_for job dead_letters failing"),
        ("step engine", "dead_letters failing"),
        ("job without consumer", "job declared_tables"),
        ("alarms", "waiting_for"),
    ],
)
def test_key_that_several_services_share_is_written_by_each(kind: str, keys: str) -> None:
    """Where READERS has alternatives, one service would hide that another has renamed the key."""
    read_keys = set().union(*find_read_keys().values())
    assert set(keys.split()) <= list_written_keys(kind) & read_keys
