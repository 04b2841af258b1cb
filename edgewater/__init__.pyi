from edge_agent.functions.api import Message, every, on_stream, on_topic, readings
from edge_agent.functions.api import child as child
from edge_agent.functions.api import continuous as continuous
from edge_agent.functions.function_config import config as config
from edge_agent.functions.function_config import state_dir as state_dir
from lake import ConflictError as ConflictError
from lake import Lake as Lake
from lake import Result as Result
from lake import Snapshot as Snapshot
from lake import Table as Table
from lake import Transaction as Transaction
from lake.api import open as open  # noqa: A004 - read as `edgewater.open`
from stream_jobs.jobs.job import Job as Job

from . import testing as testing
from .errors import DecodeError as DecodeError
from .errors import EdgewaterError as EdgewaterError
from .errors import FencedError as FencedError
from .errors import LimitError as LimitError
from .errors import RejectError as RejectError
from .errors import RetryError as RetryError
from .errors import SettingsError as SettingsError
from .errors import StopError as StopError

__all__ = ["Message", "every", "on_stream", "on_topic", "readings"]
