"""Find the log and the lake that a stack's folder still has, although its settings name Kafka or a bucket.

With Kafka, also compare the stack's lake with that of the workers on other machines. The lake's and Kafka's libraries
are imported only when they are used, because `up` does not need them otherwise.
"""

from contextlib import closing
from pathlib import Path

from edgewater.errors import RetryError, StopError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.settings.loading import load_settings
from lake.stores.location import has_lake
from lake.stores.object_store_url import is_url
from lake.stores.paths import IDENTITY
from stream_jobs.kafka.connection import load_log_connection
from stream_jobs.worker.settings import WorkerSettings

from .stack import Stack


def find_leftover_lake(stack: Stack) -> Path | None:
    """Return the stack's lake folder if the settings name a bucket instead."""
    folder = stack.directory / "lake"
    return folder if is_url(stack.lake) and (folder / IDENTITY).exists() else None


def find_leftover_log(stack: Stack) -> Path | None:
    """Return the folder of the embedded log if the settings name another log instead."""
    folder = Path(stack.configuration.get_value("log", "dir") or stack.directory / "log")
    if not stack.configuration.external_log or not (folder / "catalog.sqlite").exists():
        return None

    from stream_jobs.kafka.client import LogClient

    try:
        with closing(LogClient(load_log_connection(stack.configuration.file))) as client:
            external_id = client.topic_id(LOG_BATCHES)
    except RetryError:
        return folder  # The topic does not exist yet, or Kafka is down, which the stack's own check reports.
    # The settings may name an `edgewater log run` that serves this very folder.
    return None if external_id == read_topic_ids(folder).get(LOG_BATCHES) else folder


def read_topic_ids(log: Path) -> dict[str, str]:
    """Return the ids of an embedded log's topics by name."""
    from edgewater_server.brokers.log_server.catalog import TopicCatalog

    with closing(TopicCatalog(log)) as catalog:
        return {topic.name: topic.id.hex for topic in catalog.load_topics()}


def is_followed(log: Path, lake: str) -> bool:
    """Return True unless the lake is done with this embedded log, or there is no lake or topic yet."""
    from lake.commits import open_commits
    from lake.devices.unknown_gaps import read_followed_log
    from stream_jobs.jobs.job import DEFAULT_JOB

    topic_id = read_topic_ids(log).get(LOG_BATCHES)
    if topic_id is None or not has_lake(lake):
        return False
    with open_commits(lake) as commits:
        followed, _ = read_followed_log(commits, DEFAULT_JOB)
    return followed in ("", topic_id)


def check_migrated(stack: Stack) -> None:
    """Raise StopError if a start with these settings would leave rows behind."""
    advice = "run `edgewater migrate` with the same files, --dir and --config, or move that folder away to give it up"
    if (lake := find_leftover_lake(stack)) and not has_lake(stack.lake):
        raise StopError(f"the settings name {stack.lake}, but the tables are still in {lake}; {advice}")
    if (log := find_leftover_log(stack)) and is_followed(log, stack.lake):
        raise StopError(f"the settings name Kafka, but {log} may have rows that the tables lack; {advice}")


def check_other_workers(stack: Stack) -> None:
    """Raise StopError if workers that read the stack's external log use another lake."""
    from stream_jobs.group_lake import check_group_lake
    from stream_jobs.kafka.client import WORKER_GROUP

    settings = load_settings(WorkerSettings, "worker", file=stack.configuration.file)
    check_group_lake(settings.log_connection, [WORKER_GROUP], stack.lake, settings.session_timeout_s)
