"""Move data from MQTT to the lake: the bridge, mappings, jobs and the workers that run them.

A job file imports `Job`, and its test imports `stream_jobs.testing.JobKit`. `Job` is loaded on first use, so that the
command line can print its help without importing pyarrow.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from edgewater.import_guard import import_own_package, missing_attribute_error

if TYPE_CHECKING:
    from stream_jobs.jobs.job import Job

__all__ = ["Job"]

import_own_package("lake")


def __getattr__(name: str) -> Any:
    if name != "Job":
        raise missing_attribute_error(__name__, name)
    return import_module("stream_jobs.jobs.job").Job
