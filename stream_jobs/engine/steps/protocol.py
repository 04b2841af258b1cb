"""The messages between the engine, which has the lake, and a runner, which has a job's functions.

All messages can be encoded with msgspec's MessagePack. Tables are Arrow IPC streams, and times are microseconds.
"""

from typing import Protocol

import msgspec
import pyarrow as pa


class StepDescription(msgspec.Struct, frozen=True):
    """A stateful step without its functions. `input` is the table or view that it reads."""

    name: str
    input: str
    tables: tuple[str, ...]
    key: tuple[str, ...]
    idle_us: int | None = None
    has_codec: bool = False
    forget_us: int | None = None
    is_batch: bool = False

    @property
    def id(self) -> str:
        """A step is identified by its first table, so that its function can be renamed."""
        return self.tables[0]


class JobDescription(msgspec.Struct, frozen=True):
    name: str
    steps: tuple[StepDescription, ...]


class KeyRun(msgspec.Struct, array_like=True, gc=False):
    """The work for one key.

    Attributes:
        key: The values of the key columns, as a JSON array.
        times: The time of each of the key's rows.
        state: The encoded state to start from, or None for the initial state.
        is_live: Start from the object that the key's previous run left in the runner, instead of `state`.
        previous_us: The time of the key's previous row.
        is_idle: Whether the idle function has been called since that row.
        ends_idle: Call the idle function after the last row.
        cuts: Ascending numbers of rows after which the state is wanted.
        keeps_live: Leave the final state in the runner, instead of encoding it.
    """

    key: str
    times: list[int] = []
    state: bytes | None = None
    is_live: bool = False
    previous_us: int | None = None
    is_idle: bool = False
    ends_idle: bool = False
    cuts: list[int] = []
    keeps_live: bool = False


class RunRequest(msgspec.Struct):
    """`rows` has the rows of each of `keys` in turn. `step` is a step's id, and `time_column` orders its input."""

    step: str
    rows: bytes
    keys: list[KeyRun]
    time_column: str = "ts"


class KeyOutcome(msgspec.Struct, array_like=True, gc=False):
    """The state at each cut, followed by the final state. A state that was not encoded is None.

    `is_lost` means that the live object is gone, or was spoiled by a failing call. The run then has no results, and
    must be repeated from an encoded state.
    """

    states: list[bytes | None] = []
    is_lost: bool = False


class Failure(msgspec.Struct, frozen=True):
    """A row or a result that becomes a dead letter. `payload` is its JSON.

    `key` and `time_us` are those of the row. They are None for a result, whose payload has them.
    `traceback` is shown below the reason.
    """

    payload: bytes
    reason: str
    device: str | None = None
    epoch: int | None = None
    seq: int | None = None
    traceback: str = ""
    key: str | None = None
    time_us: int | None = None


class RunReply(msgspec.Struct):
    """The outcome of each key, and the results by table, in several parts if their types differ.

    `warning` says why a state could not be encoded. `error` says why the request could not be run at all.
    `seconds` is the time that the function took.
    """

    keys: list[KeyOutcome] = []
    results: dict[str, list[bytes]] = {}
    failures: list[Failure] = []
    warning: str = ""
    error: str = ""
    seconds: float = 0.0


class StepRunner(Protocol):
    """Runs the stateful steps of one job. Both methods raise RetryError if the runner has died."""

    def describe(self) -> JobDescription:
        """Return the job's steps. The engine calls this on every pass."""

    def run(self, request: RunRequest) -> RunReply:
        """Give rows to a step's function."""


def encode_rows(rows: pa.Table) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, rows.schema) as writer:
        writer.write_table(rows)
    return bytes(sink.getvalue())


def decode_rows(content: bytes) -> pa.Table:
    return pa.ipc.open_stream(content).read_all()
