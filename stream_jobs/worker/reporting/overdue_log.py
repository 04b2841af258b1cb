"""Describe what keeps records in the message log far beyond `log_retention_s`, and how to release them."""

from collections.abc import Mapping
from typing import Literal, NamedTuple

from edgewater.status.notices import Notice
from lake.tables.row_regions import format_time
from stream_jobs.jobs.job import DEFAULT_JOB


class LogHolder(NamedTuple):
    """Something that still needs old records. `name` is a job's id or a group's name."""

    kind: Literal["bridge", "job", "group"]
    name: str = ""


def describe_overdue_log(holder: LogHolder, since_ms: int, job_names: Mapping[str, str]) -> Notice:
    """Return the warning for a holder whose oldest record is from `since_ms`. `job_names` has the names by id."""
    if holder.kind == "bridge":
        reason = (
            "no bridge has written a checkpoint for them; keep a bridge running (`edgewater bridge run`), even if "
            "no agent sends data"
        )
    elif holder.kind == "group":
        reason = (
            f"consumer group {holder.name} has not read them; start its program, or remove the group with "
            "`kafka-consumer-groups --delete`"
        )
    elif holder.name == DEFAULT_JOB:
        reason = "the workers have not written them to the lake; check that the workers run and keep up"
    else:
        name = job_names.get(holder.name, holder.name)
        reason = f"job {name} has not processed them; run the job, or remove it with `edgewater jobs delete {name}`"

    since = format_time(since_ms * 1000)
    text = f"the log keeps its records since {since}, far longer than log_retention_s, because {reason}"
    return Notice(level="warning", kind="log retention", name=" ".join(holder).strip(), text=text)
