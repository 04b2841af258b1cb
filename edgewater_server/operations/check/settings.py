"""Check a settings file: the services' sections, the mappings, the alarm rules and the secrets that they refer to.

`edgewater check` reports all findings, and `up` rejects a saved file for the first error (see `saved_settings.py`).
A secret or a certificate that this machine lacks is only a warning, because a CI system does not have them.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from edgewater.errors import StopError
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints
from edgewater.settings.error_collection import collect_errors, skip_on_error
from edgewater.settings.loading import load_settings
from edgewater.settings.secret_references import resolve_secret
from edgewater.settings.sections import import_settings_class
from edgewater.settings.toml_file import TomlFile
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.system.processes.container import is_container
from edgewater_server.brokers.log_server.settings import check_settings as check_log_settings
from edgewater_server.brokers.mqtt_broker.acl import parse_grants
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.console.map_tiles import list_tile_warnings
from edgewater_server.fleet.gateway.call_rules import read_call_rules
from edgewater_server.stack.absent_secrets import find_absent_secrets, is_special_file
from edgewater_server.stack.settings_check import add_location, errors_in_section, load_sections
from edgewater_server.stack_files.configuration import StackConfig
from lake.compaction.retention_policy import parse_retention
from stream_jobs.ingest.mappings.decoders.batches import load_decoders
from stream_jobs.ingest.mappings.definition.config import load_mappings
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.worker.settings import WorkerSettings

from .findings import Findings


@dataclass(slots=True)
class CheckedSettings:
    """The findings, and the settings that the other checks need. An invalid setting has its default."""

    findings: Findings = field(default_factory=Findings)
    document: TomlFile | None = None
    has_alarm_settings: bool = False
    has_builtin_functions: bool = False
    lake: str = ""
    retention_s: dict[str, int] = field(default_factory=dict)

    def locate(self, section: str, name: str) -> str:
        """Return `file:line` of a setting, or its name if there is no file."""
        return f"[{section}] {name}" if self.document is None else self.document.location(section, name)


def check_settings(file: Path | None, host: str) -> CheckedSettings:
    """Check the environment's settings, and all of `file` except the alarm settings, which may run a user's code."""
    checked = CheckedSettings()
    findings = checked.findings
    with collect_errors() as errors:
        configuration = StackConfig(file)
        checked.document = None if file is None else TomlFile.read(file)
        checked.has_alarm_settings = configuration.has_alarm_settings
        findings.warnings += _check_services(configuration, host)

        with errors_in_section(file, "mqtt"):
            _check_broker(load_settings(MqttSettings, "mqtt", file=file), host)
        with errors_in_section(file, "worker"):
            checked.lake = configuration.get_value("worker", "lake")
            checked.retention_s = dict(parse_retention(load_settings(WorkerSettings, "worker", file=file).retention))
        with errors_in_section(file, "agent"):
            checked.has_builtin_functions = bool(configuration.get_value("agent", "functions"))
        if file is not None and configuration.has_mappings:
            with skip_on_error():
                _check_mappings(file, findings)

    findings.errors += errors
    if checked.document is not None:
        absent = find_absent_secrets(checked.document)
        findings.warnings += [f"{location}: a secret is not checked: {reason}" for location, reason in absent]
    return checked


def _check_services(configuration: StackConfig, host: str) -> list[str]:
    """Check all but the mappings and alarms. Return warnings, and raise SettingsError for an invalid setting."""
    file = configuration.file
    warnings = []
    with errors_in_section(file, "kafka_client"):
        warnings = configuration.check()
    settings = load_sections(file)
    with errors_in_section(file, "log"):
        if "log" in settings and not configuration.external_log:
            check_log_settings(settings["log"])
    if "console" in settings:
        warnings += [add_location(warning, file, "console") for warning in list_tile_warnings(settings["console"])]

    for section in ("bridge", "agent", "mapping", "gateway"):
        _check_mqtt_client(configuration, section)
    if _starts_controller(settings.get("mqtt", MqttSettings()), host):
        _check_mqtt_client(configuration, "controller")
    else:
        with collect_errors() as errors:
            _check_mqtt_client(configuration, "controller")
        warnings += [f"{error} (`up` reads [controller] only if it enrolls devices)" for error in errors]

    with skip_on_error():
        read_call_rules(file)
    return warnings


def _starts_controller(broker: MqttSettings, requested_host: str) -> bool:
    is_reachable = is_container() or not is_loopback(requested_host or broker.host)
    return is_reachable and not broker.identity


def _check_mqtt_client(configuration: StackConfig, section: str) -> None:
    """Check the section of a service that connects to MQTT brokers."""
    with errors_in_section(configuration.file, section):
        load_settings(import_settings_class(section), section, file=configuration.file)
        if urls := configuration.get_value(section, "mqtt"):
            parse_mqtt_endpoints(urls, f"[{section}] mqtt")


def _check_broker(settings: MqttSettings, requested_host: str) -> None:
    parse_grants(settings.grants)
    # On any other address, `up` gives the broker an identity. One that the settings name may exist only on the server.
    if is_loopback(requested_host or settings.host) and not settings.identity and not is_container():
        from edgewater_server.brokers.mqtt_broker.service import validate_settings

        validate_settings(replace(settings, host=requested_host or settings.host))


def _check_mappings(file: Path, findings: Findings) -> None:
    mappings = load_mappings(file)
    findings.loaded["mappings"] = [mapping.name for mapping in mappings]
    for mapping in mappings:
        findings.streams.add(mapping.stream)
        findings.warnings += [f"{mapping.place}: mapping {mapping.name}: {warning}" for warning in mapping.warnings]
    load_decoders(decoder for mapping in mappings for decoder in mapping.decoders)

    if http_mappings := [mapping for mapping in mappings if mapping.http_token]:
        with errors_in_section(file, "mapping"):
            _check_http_access(file, http_mappings, findings)


def _check_http_access(file: Path, mappings: Sequence[Mapping], findings: Findings) -> None:
    from stream_jobs.ingest.mappings.http_source.access import HttpAccess

    settings = load_settings(MappingSettings, "mapping", file=file)
    if settings.http_certificate_dir and not Path(settings.http_certificate_dir).expanduser().exists():
        location = TomlFile.read(file).location("mapping", "http_certificate_dir")
        findings.warnings.append(f"{location}: there is no folder {settings.http_certificate_dir} on this machine")
        settings = replace(settings, http_certificate_dir="", http_allow_plain=True)

    readable = []
    for mapping in mappings:
        if not is_special_file(mapping.http_token, mapping.folder):
            with contextlib.suppress(StopError):  # `find_absent_secrets` reports it.
                resolve_secret(mapping.http_token, mapping.folder)
                readable.append(mapping)
    HttpAccess(settings, readable)
