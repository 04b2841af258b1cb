"""Build a new catalog for the embedded log from its partitions' folders.

A backup's catalog cannot simply be put back, because records have been deleted and producer ids allocated since.
"""

import shutil
import tempfile
import time
import uuid
from collections import defaultdict
from contextlib import closing
from pathlib import Path

from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_STATUS
from edgewater.system.files.durable_folders import sync_folder
from edgewater_server.brokers.log_server.catalog import TopicCatalog, TopicRow
from edgewater_server.brokers.log_server.segment import parse_segment_name
from edgewater_server.brokers.log_server.synced_offset import load_synced_offset
from stream_jobs.kafka.client.status_topic import STATUS_TOPIC_SPEC
from stream_jobs.kafka.client.topic_checks import required_topics

CATALOG = "catalog.sqlite"
_CHECKPOINT_RECORDS_KEPT = 200
"""Deleted records come back with their segment, and a bridge refuses to read thousands of checkpoints."""


def read_copied_topics(catalog_file: Path) -> dict[str, TopicRow]:
    """Return the topics in a backup's catalog, without changing it."""
    with tempfile.TemporaryDirectory() as scratch:
        shutil.copyfile(catalog_file, Path(scratch, CATALOG))
        with closing(TopicCatalog(Path(scratch))) as catalog:
            return {topic.name: topic for topic in catalog.load_topics()}


def rebuild_catalog(log: Path, copied_topics: dict[str, TopicRow], batches_id: str) -> list[str]:
    """Write the missing catalog, and return the topics whose settings are unknown.

    `batches_id` is the id by which the lake knows `edgewater.batches`, or "".
    """
    specs = required_topics(1) | {LOG_STATUS: STATUS_TOPIC_SPEC}
    configs = {name: topic.configs for name, topic in (specs | copied_topics).items()}
    ids = {name: topic.id for name, topic in copied_topics.items()}
    if batches_id:
        ids[LOG_BATCHES] = uuid.UUID(batches_id)

    starts = _find_start_offsets(log)
    with tempfile.TemporaryDirectory(dir=log) as scratch:
        with closing(TopicCatalog(Path(scratch))) as catalog:
            # No log allocates an id every millisecond.
            catalog.skip_producer_ids(time.time_ns() // 1_000_000)
            for name, offsets in starts.items():
                catalog.create_topic(name, max(offsets) + 1, configs.get(name, {}), ids.get(name))
                for number, offset in offsets.items():
                    catalog.set_log_start(name, number, offset)
        Path(scratch, CATALOG).rename(log / CATALOG)
    sync_folder(log)
    return sorted(starts.keys() - configs.keys())


def _find_start_offsets(log: Path) -> dict[str, dict[int, int]]:
    starts: defaultdict[str, dict[int, int]] = defaultdict(dict)
    for folder in log.iterdir():
        topic, _, number = folder.name.rpartition("-")
        if not (topic and number.isdecimal() and folder.is_dir()):
            continue

        # Summaries count too, so that a segment that is lost as well is not taken for a deleted one.
        names = (parse_segment_name(path.name.replace(".seal", ".log")) for path in folder.iterdir())
        synced_offset = load_synced_offset(folder)
        offset = min((base_offset for base_offset, _ in filter(None, names)), default=synced_offset)
        if topic == LOG_CHECKPOINTS:
            offset = max(offset, synced_offset - _CHECKPOINT_RECORDS_KEPT)
        starts[topic][int(number)] = offset
    return starts
