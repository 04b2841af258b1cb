"""Check that a project's mappings can run in a cluster, before a mapping service would have to refuse them."""

from pathlib import Path

from edgewater.protocol.mqtt_url import MQTT_URL_DEFAULT
from edgewater.status.decoding import load_status
from edgewater.status.services import UpStatus

from .configuration import StackConfig


def check_cluster_mappings(settings_file: Path | None, directory: Path) -> None:
    """Raise SettingsError if a mapping reads both the broker of the stack in `directory` and another.

    A stack that has never run is assumed to get the usual port.
    """
    configuration = StackConfig(settings_file)
    if settings_file is None or not configuration.has_mappings:
        return
    from stream_jobs.ingest.mappings.definition.config import load_mappings
    from stream_jobs.ingest.mappings.placement import refuse_mixed_brokers

    last_run = load_status(directory / "run", "up", UpStatus) or UpStatus()
    own_url = last_run.mqtt_url or MQTT_URL_DEFAULT
    refuse_mixed_brokers(load_mappings(settings_file), configuration.get_value("mapping", "mqtt") or own_url, own_url)
