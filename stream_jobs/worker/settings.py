"""Settings of the worker, section `[worker]`.

**Bounds**: each number has its own; memory is about `buffer_bytes_max` and six times `step_bytes_max` (columns, tables,
Parquet in the making) above some 200 MB that the libraries need. Upkeep takes up to 450 MB more while it merges, 100 of
which stay.
"""

from __future__ import annotations

from dataclasses import dataclass

from edgewater import limits
from edgewater.limits import MIB
from edgewater.settings.loading import setting

__all__ = ["WorkerSettings"]


@dataclass(frozen=True, kw_only=True)
class WorkerSettings:
    """All settings of one worker process."""

    bootstrap_servers: str = setting("127.0.0.1:9092", help="the log: host:port[,host:port...]")
    identity: str = setting("", help="folder with key, certificate and authorities, for the log; empty: no TLS")
    job: str = setting("", help="job file to run; empty: the default job, which writes every stream")
    lake: str = setting("lake", help="directory or s3://bucket/prefix of the lake; made when it is not there")
    run_dir: str = setting("", help="directory for the status file; empty: none")
    name: str = setting(
        "worker", help="name of this worker, different for each: status file and client id; with a job file worker-JOB"
    )
    commit_interval_s: float = setting(
        0.5,
        help="how long batches are collected for one transaction; four times as long, up to 2 s, while little comes",
        minimum=0.01,
        maximum=60,
    )
    held_s: float = setting(
        300.0,
        help="how long rows wait for their transaction at most while little comes; queries have them meanwhile, other "
        "readers of the Delta tables do not; 0: none wait",
        minimum=0,
        maximum=3600,
    )
    step_bytes_max: int = setting(
        16 * MIB, help="bytes of messages, decompressed, of one transaction at most", minimum=MIB, maximum=1024 * MIB
    )
    step_timeout_s: float = setting(120.0, help="time after which a call of a job's step has failed", minimum=0.1)
    step_memory_bytes_max: int = setting(
        2048 * MIB, help="memory beyond which a call of a job's step has failed", minimum=16 * MIB
    )
    buffer_bytes_max: int = setting(
        64 * MIB,
        help="bytes of messages, decompressed, held at once; at the limit reading from the log pauses",
        minimum=2 * MIB,
    )
    session_timeout_s: float = setting(
        10.0, help="silence after which the group gives this worker's partitions to others", minimum=1, maximum=300
    )
    log_timeout_s: float = setting(5.0, help="time within which the log must answer a request", minimum=0.1, maximum=60)
    lake_timeout_s: float = setting(
        60.0, help="how long a new assignment waits for a lake that does not answer before the worker ends", minimum=1
    )
    stop_timeout_s: float = setting(
        5.0, help="time for the last transaction when the worker is told to end", minimum=0, maximum=60
    )
    upkeep: bool = setting(True, help="merge small files of the lake and delete what nothing needs, beside writing")
    upkeep_share: float = setting(
        0.2, help="part of the time that upkeep works, on one processor", minimum=0.001, maximum=1
    )
    upkeep_bytes_per_s: int = setting(
        0,
        help="bytes a second that upkeep reads and writes at most, as a mean over its merges; 0: any",
        minimum=0,
        was=("upkeep_bytes_per_second",),
    )
    trim_log: bool = setting(True, help="delete records of the log that every job and group has consumed")
    log_kept_s: float = setting(86_400.0, help="how long the log keeps records that were consumed", minimum=0)
    retention: str = setting(
        "", help="age at which upkeep takes rows out, like readings=30d,readings_1m=2y (h, d, w, y); empty: never"
    )


assert WorkerSettings().buffer_bytes_max >= 4 * WorkerSettings().step_bytes_max >= 16 * limits.BATCH_BYTES_MAX
