"""Check every Kafka that the settings name: the message log, the sources of mappings and the receivers of alarms.

Nothing is created or written. kafka-python is imported only if there is something to check.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from edgewater.errors import EdgewaterError
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import import_settings_class
from edgewater.settings.toml_file import TomlFile
from edgewater.settings.toml_table import TomlTable
from edgewater.text.doctor_findings import Finding
from edgewater_server.stack_files.configuration import StackConfig
from stream_jobs.kafka.connection import KafkaConnection, format_unreported_warning, load_log_connection

_CHECK = "kafka"


def check_kafka(file: Path | None) -> list[Finding]:
    """Return the findings for the settings in `file` and the environment."""
    configuration = StackConfig(file)
    findings = check_log(configuration)
    if file is not None and configuration.has_mappings:
        findings += _check_sources(file, _list_log_connections(configuration).get("mapping"))
    if file is not None and configuration.has_alarm_settings:
        findings += _check_receivers(file)
    return findings


def check_log(configuration: StackConfig) -> list[Finding]:
    """Return the findings for an external message log. Services with the same connection share one attempt."""
    connections = _list_log_connections(configuration)
    findings: list[Finding] = []
    for connection in dict.fromkeys(connections.values()):
        findings += _check_services(connection, [name for name in connections if connections[name] == connection])
    return findings


def _list_log_connections(configuration: StackConfig) -> dict[str, KafkaConnection]:
    """Return the connection of each service for which the settings give the log's address."""
    is_shared = bool(load_log_connection(configuration.file).bootstrap_servers)
    return {
        service: load_settings(import_settings_class(service), service, file=configuration.file).log_connection
        for service in ("bridge", "worker", *(["mapping"] if configuration.has_mappings else []))
        if is_shared or configuration.is_set(service, "bootstrap_servers")
    }


def _describe_failure(error: EdgewaterError, subject: str = "") -> Finding:
    cause, _, fix = str(error).partition("; ")
    return Finding(_CHECK, "FAIL", f"{subject}: {cause}" if subject else cause, fix.removesuffix(", trying again"))


def _check_services(connection: KafkaConnection, services: Sequence[str]) -> Iterator[Finding]:
    from stream_jobs.kafka.client.access_check import AccessChecker

    try:
        checker = AccessChecker(connection)
    except EdgewaterError as error:
        yield _describe_failure(error)
        return
    security = f"{connection.protocol}, {connection.sasl_mechanism}" if connection.uses_sasl else connection.protocol
    yield Finding(_CHECK, "ok", f"connected to the log at {connection.bootstrap_servers} ({security})")
    if connection.protocol == "SASL_PLAINTEXT":
        yield Finding(_CHECK, "warn", "the login and the rows are not encrypted", "set security_protocol to SASL_SSL")
    unreported: set[str] = set()
    with contextlib.closing(checker):
        for service in services:
            try:
                topics = checker.check_service(service)
            except EdgewaterError as error:
                yield _describe_failure(error, service)
                continue
            unreported.update(topics.unreported_settings)
            note = f"; the first bridge will create {', '.join(topics.missing)}" if topics.missing else ""
            yield Finding(_CHECK, "ok", f"{service}: the topics and permissions are as needed{note}")
            try:
                checker.check_status_topic(service)
            except EdgewaterError as error:
                yield replace(_describe_failure(error, f"{service} cannot share its status"), status="warn")
    if unreported:
        yield Finding(_CHECK, "warn", format_unreported_warning(sorted(unreported)))


def _check_sources(file: Path, log: KafkaConnection | None) -> Iterator[Finding]:
    from stream_jobs.ingest.mappings.definition.config import load_mappings
    from stream_jobs.kafka.client.access_check import AccessChecker

    for mapping in load_mappings(file):
        if not mapping.kafka or (connection := mapping.source or log) is None:
            continue
        subject = f"mapping {mapping.name}"
        try:
            with contextlib.closing(AccessChecker(connection)) as checker:
                exists = checker.check_source(mapping.kafka, mapping.consumer_name)
        except EdgewaterError as error:
            yield _describe_failure(error, subject)
            continue
        if exists:
            yield Finding(_CHECK, "ok", f"{subject}: may read the topic {mapping.kafka}")
        else:
            yield Finding(_CHECK, "warn", f"{subject}: there is no topic {mapping.kafka} yet", "check kafka")


def _check_receivers(file: Path) -> Iterator[Finding]:
    from edgewater_server.alarms.definition.config_types import ProjectPaths
    from edgewater_server.alarms.definition.receiver_config import ReceiverParser
    from edgewater_server.alarms.receivers.kafka import connect

    # Only Kafka's receivers are parsed, because parsing one with `python` imports the user's file.
    document = TomlFile.read(file)
    receivers = TomlTable(document, document.tables, None).table("to")
    tables = {name: table for name, table in receivers.values.items() if "kafka" in receivers.table(name)}
    top = TomlTable(document, {"to": tables}, None)
    parser = ReceiverParser(top, file.parent, lambda *_: None, {}, ProjectPaths(str(file)))

    for name, receiver in parser.parse_receivers().items():
        if receiver.project and not load_log_connection(file).bootstrap_servers:
            continue  # The embedded log runs only with `up`.
        try:
            connect(receiver).close(timeout=1)
        except EdgewaterError as error:
            yield _describe_failure(error, f"receiver {name}")
        else:
            hint = "" if receiver.is_table_copy else "; `edgewater alarms try` also tries its topic"
            yield Finding(_CHECK, "ok", f"receiver {name}: connected{hint}")
