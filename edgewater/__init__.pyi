from edge_agent.functions.api import Message, every, on_stream, on_topic, readings
from edge_agent.functions.function_config import config as config
from lake.api import open as open  # noqa: A004 - read as `edgewater.open`
from stream_jobs.jobs.job import Job as Job

from . import testing as testing

__all__ = ["Message", "every", "on_stream", "on_topic", "readings"]
