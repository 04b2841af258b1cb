"""The cloud side: the bridge from MQTT into the log, the embedded log, and the workers that write it to the lake.

A job file needs `Job`, its test `stream_jobs.testing.JobKit`. What is exported is loaded at first use, so that the
command line can describe itself without pyarrow.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from edgewater.import_guard import load_ours, no_attribute

if TYPE_CHECKING:
    from stream_jobs.jobs.job import Job

__all__ = ["Job"]

load_ours("lake")


def __getattr__(name: str) -> Any:
    if name != "Job":
        raise no_attribute(__name__, name)
    return import_module("stream_jobs.jobs.job").Job
