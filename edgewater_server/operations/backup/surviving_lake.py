"""Restore a cluster's first host beside the lake that the other hosts have gone on writing. The lake is only read.

Spools and the mappings' outbox need no care, because deduplication knows their batches. A journaled message has no
number there. So it is left out if the lake shows that its mapping has continued on the first host after the backup.
"""

import re
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

from edgewater.errors import EdgewaterError, StopError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.settings.project import find_settings_file
from edgewater.settings.toml_file import TomlFile
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.text.plurals import count_of
from edgewater_server.brokers.mqtt_broker.journal import encode_state, read_journal
from edgewater_server.stack_files.configuration import StackConfig
from edgewater_server.stack_files.manifest import Manifest
from lake.commits import Commits, open_commits
from lake.stores.object_store_url import is_url
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.identity import has_transactions, open_storage, read_identity
from stream_jobs.cluster.hosts import read_cluster
from stream_jobs.cluster.lake_digests import DIGESTS_POSITION
from stream_jobs.ingest.mappings.stack_journal import JOURNAL_FOLDER, list_journals
from stream_jobs.jobs.job import DEFAULT_JOB

_PROBE_RETRY_S = 3.0
_FIRST_HOST_PRODUCER = re.compile(r"mapping\.[^.]+\.\d+")
"""The producer names of a further host also have the name of that host."""


def find_surviving_lake(backup: Path, manifest: Manifest, target: str) -> str:
    """Return the URL at which a cluster still has the backup's lake, or "". `target` is the user's `--lake`, if any.

    Raise StopError if that cannot be found out, or the bucket has a lake that the cluster cannot continue with.
    """
    location = target or manifest.lake
    if not is_url(location) or (read_cluster(backup) is None and not _has_grown_since(manifest, location)):
        return ""

    advice = "to restore the backup's tables instead, name an empty location with --lake"
    try:
        storage = open_storage(location)
        if read_identity(storage) is None and not has_transactions(storage):
            return ""
        with open_commits(location) as commits:
            lake_id = commits.lake_id
            # A backup has the number of the last record, which follows that of the last commit.
            last_record = commits.coordinator.read_state(lambda log_state: log_state.number)
    except EdgewaterError as error:
        raise StopError(
            f"no data was restored, because it is unknown whether {location} still has the cluster's lake: {error}. "
            f"Fix that and run the restore again; {advice}"
        ) from error

    if lake_id != manifest.lake_id:
        raise StopError(f"there is already a lake at {location}, and it is not that of the backup; {advice}")
    if last_record < manifest.transaction:
        raise StopError(f"there is already a lake at {location}, and it is older than the backup; {advice}")
    return location


def has_left_bucket(manifest: Manifest, directory: Path) -> bool:
    """Return True if `directory` has a settings file, and neither that nor the environment names the backup's bucket.

    Without usable settings, the project may only be missing on this machine so far.
    """
    file = find_settings_file(None, directory)
    if file is None or not is_url(manifest.lake):
        return False
    try:
        # The environment overrides the file, so the first value can hide the second.
        lakes = [
            StackConfig(file).get_value("worker", "lake"),
            TomlFile.read(file).tables.get("worker", {}).get("lake"),
        ]
    except EdgewaterError:
        return False
    return all(str(lake).rstrip("/") != manifest.lake.rstrip("/") for lake in lakes)


def _has_grown_since(manifest: Manifest, location: str) -> bool:
    """Return True if hosts have joined a single machine after its backup. Only a cluster stores digests in its lake."""
    if not manifest.lake_id or "log" in manifest.folders:
        return False
    try:
        identity = read_identity(open_storage(location, _PROBE_RETRY_S))
        if identity is None or identity.lake_id != manifest.lake_id:
            return False
        with open_commits(location) as commits:
            return any(name == DIGESTS_POSITION for name, _ in commits.list_positions())
    except EdgewaterError:
        return False  # A single machine is restored without its bucket. The command says what to do if it has grown.


def drop_stored_messages(directory: Path, lake: str, backup_at_s: float, warn: Callable[[str], None]) -> None:
    """Empty the journals in `directory` whose messages the lost host has stored since the backup."""
    for path in list_journals(directory / JOURNAL_FOLDER):
        journal = read_journal(path)
        if not journal.records:
            continue

        subject = f"the backup's journal of mapping {path.stem} has {count_of(len(journal.records), 'message')}"
        with open_commits(lake) as commits:
            has_continued = _has_stored_since(commits, path.stem, backup_at_s)
        if has_continued:
            with open_replacement(path, Sync.FILE_AND_FOLDER, mode=0o600) as file:
                file.write(encode_state(journal.state))
            warn(f"{subject}; it is left out, because the first host has gone on storing that journal since")
        else:
            warn(f"{subject}; `up` stores them, because the lake has no later rows of that mapping from the first host")


def _has_stored_since(commits: Commits, mapping: str, at_s: float) -> bool:
    epochs = _list_first_host_epochs(commits)
    if not epochs:
        return False

    snapshot = commits.snapshot(merged=False)
    parameters = [f"mapping.{mapping}", datetime.fromtimestamp(at_s, UTC)]
    condition = f"function = ? AND received_at > ? AND epoch IN ({', '.join(map(str, epochs))})"
    for table in snapshot.tables:
        if {"function", "received_at", "epoch"} <= set(snapshot.table(table).schema.names):
            sql = f"SELECT 1 AS found FROM {quote_identifier(table)} WHERE {condition} LIMIT 1"  # noqa: S608 - quoted
            if snapshot.query(sql, parameters).dicts():
                return True
    return False


def _list_first_host_epochs(commits: Commits) -> set[int]:
    """Return the producer sessions of the first host's mapping service. Rows name only the session and the sensor."""
    epochs: set[int] = set()
    for job, partition in commits.list_positions():
        if job == DEFAULT_JOB and (state := commits.read_position(job, partition).state):
            sessions = PartitionDedup.from_bytes(state).epochs()
            epochs.update(epoch for producer, epoch in sessions if _FIRST_HOST_PRODUCER.fullmatch(producer))
    return epochs
