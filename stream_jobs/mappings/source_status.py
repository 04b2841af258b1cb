"""Describe the running mappings and their sources for the status file. No I/O."""

from __future__ import annotations

from edgewater.status.ingest import BrokerEntry, MappingEntry, MappingStatus
from stream_jobs.mappings.mqtt_source.broker_session import BrokerSession
from stream_jobs.mappings.standby.roles import Role

from .sources import MappingSources

__all__ = ["describe_sources"]


def describe_sources(sources: MappingSources) -> MappingStatus:
    """Return the part of the status that the sources know. The totals include the mappings that were removed."""
    kafka_mappings = sources.kafka_mappings
    counts = sources.all_counters
    writers = sources.log_writers
    closed = sources.closed_totals
    used_sessions = [session for session in sources.sessions if session.role is not Role.STANDBY]

    return MappingStatus(
        ready=sources.is_ready,
        mqtt=_describe_mqtt(used_sessions),
        waiting_for=", ".join(source.waiting_for for source in kafka_mappings if source.waiting_for),
        mqtt_connects=closed.connects + sum(session.connection.connects for session in sources.sessions),
        log=_combine_states([writer.state for writer in writers]),
        unreported_topic_settings=sorted({name for writer in writers for name in writer.unreported_settings}),
        in_flight_bytes=sum(writer.bytes for writer in writers),
        in_flight_records=sum(writer.pending_count for writer in writers),
        received=sum(counters.messages for counters in counts),
        rows=sum(counters.rows for counters in counts),
        durable_batches=closed.durable_batches + sum(source.durable_batches for source in kafka_mappings),
        durable_rows=closed.durable_rows + sum(source.durable_rows for source in kafka_mappings),
        dead_letters=sum(counters.dead_letters for counters in counts),
        dead_letters_dropped=sum(counters.dead_letters_dropped for counters in counts),
        moves=closed.moves + sum(writer.moves for writer in writers),
        brokers=_describe_brokers(used_sessions),
        failed_appends=closed.failed_appends + sum(writer.failed_appends for writer in writers),
        mappings=_describe_mappings(sources),
        upgrade_notes=[
            f"mapping {mapping.name}: {mapping.upgrade_note}" for mapping in sources.mappings if mapping.upgrade_note
        ],
        http=sources.http.get_status() if sources.http else None,
    )


def _describe_mqtt(sessions: list[BrokerSession]) -> str:
    states = {session.state for session in sessions}
    if not states:
        return "not used"
    return states.pop() if len(states) == 1 else "partly connected"


def _describe_mappings(sources: MappingSources) -> list[MappingEntry]:
    entries = []
    for name, sessions in sources.sessions_by_mapping.items():
        entry = sessions[0].counts.to_entry(name)
        entry["topic"] = sessions[0].mapping.topic
        entry["mqtt"] = _combine_states([session.state for session in sessions])
        entry["unacknowledged"] = sum(len(session.acknowledgements) for session in sessions)
        entries.append(entry)

    entries += [source.status() for source in sources.kafka_by_mapping.values()]
    if sources.http is not None:
        entries += map(sources.http.get_mapping_status, sources.http.handlers)
    return entries


def _describe_brokers(sessions: list[BrokerSession]) -> list[BrokerEntry]:
    """Return a status entry for each broker, combining the sessions of all mappings there."""
    brokers: dict[str, list[BrokerSession]] = {}
    for session in sessions:
        brokers.setdefault(session.connection.name, []).append(session)

    entries: list[BrokerEntry] = []
    for name, at_broker in brokers.items():
        state = _combine_states([session.state for session in at_broker])
        connects = sum(session.connection.connects for session in at_broker)
        entries.append({"broker": name, "state": state, "connects": connects})
    return entries


def _combine_states(states: list[str]) -> str:
    if len(set(states)) == 1:
        return states[0]
    return f"{states.count('connected')} of {len(states)} connected"
