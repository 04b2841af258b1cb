"""The sections of a settings file, and the class that declares each one.

The classes are named by strings, so that loading one section does not import the packages of the others.
"""

from __future__ import annotations

import importlib
from collections.abc import Iterable
from typing import Any

from edgewater.server_packages import require_package
from edgewater.text.suggestions import find_closest_name

SECTIONS = {
    "agent": "edge_agent.settings:AgentSettings",
    "mqtt": "edgewater_server.brokers.mqtt_broker.settings:MqttSettings",
    "log": "edgewater_server.brokers.log_server.settings:LogSettings",
    "bridge": "stream_jobs.ingest.bridge.settings:BridgeSettings",
    "worker": "stream_jobs.worker.settings:WorkerSettings",
    "mapping": "stream_jobs.ingest.mappings.settings:MappingSettings",
    "console": "edgewater_server.stack_files.console_settings:ConsoleSettings",
    "display": "edgewater.settings.display:DisplaySettings",
    "gateway": "edgewater_server.fleet.gateway.settings:GatewaySettings",
    "controller": "edgewater_server.fleet.controller.settings:ControllerSettings",
    "mosquitto": "edgewater_server.brokers.mqtt_broker.mosquitto_config:MosquittoSettings",
    "ca": "edgewater_server.fleet.ca.settings:CaSettings",
    "kafka": "edgewater_server.brokers.kafka.nodes:KafkaSettings",
    "kafka_client": "stream_jobs.kafka.connection:KafkaConnection",
    "status": "stream_jobs.shared_status.settings:StatusSettings",
}
"""The `module:class` of each section's settings, in the order in which data passes through the services."""

TABLES = (
    "alarm",
    "alarms",
    "calls",
    "controls",
    "home_assistant",
    "jobs",
    "mail",
    "mappings",
    "project",
    "results",
    "to",
    "up",
)
"""The other tables of a settings file, which their services parse themselves."""


def import_settings_class(section: str) -> type[Any]:
    """Import and return the class that declares the settings of `section`."""
    module, _, name = SECTIONS[section].partition(":")
    require_package(module)
    settings_class: type[Any] = getattr(importlib.import_module(module), name)
    return settings_class


def suggest_name(name: str, candidates: Iterable[str], otherwise: str = "valid names are") -> str:
    """Return "did you mean x?", or a list of all candidates if none is similar to `name`."""
    names = list(candidates)
    closest = find_closest_name(name.lower(), names)
    return f"did you mean {closest}?" if closest else f"{otherwise} {', '.join(names)}"


def hint_for_unknown_section(name: str, loaded: str) -> str | None:
    """Return a hint if section `name` is unknown, or None if it exists or is the section being loaded."""
    if name in SECTIONS or name in TABLES or name == loaded:
        return None
    return suggest_name(name, sorted({*SECTIONS, *TABLES, loaded}), "sections are")


def format_variable_location(variable: str) -> str:
    """Return what starts an error about an environment variable, in the place of a file and a line."""
    return f"environment variable {variable}"


def has_variable_location(message: str) -> bool:
    return message.startswith(format_variable_location(""))
