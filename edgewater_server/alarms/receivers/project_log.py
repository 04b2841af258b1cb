"""Find the project's log for a Kafka receiver that names no server."""

from pathlib import Path

from edgewater.errors import StopError
from edgewater_server.alarms.definition.config_types import ProjectPaths
from edgewater_server.stack_files.configuration import StackConfig
from stream_jobs.kafka.connection import KafkaConnection, load_log_connection
from stream_jobs.kafka.log_address import find_log_address


def find_project_log(project: ProjectPaths) -> KafkaConnection:
    """Return the log in `[kafka_client]`, or else the one in the data directory. Raise StopError if there is none."""
    file = Path(project.settings_file)
    connection = load_log_connection(file)
    if connection.bootstrap_servers:
        return connection

    if project.directory and (address := find_log_address(Path(project.directory))):
        return StackConfig(file).describe_embedded_log(address)
    raise StopError(
        "the project has no log that runs; start `edgewater up`, or name a Kafka in the receiver's server or in "
        "[kafka_client] bootstrap_servers"
    )
