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


class KeyPlan(msgspec.Struct, array_like=True, gc=False):
    """What a key needs besides its rows and its encoded state.

    Attributes:
        cuts: Ascending numbers of the key's rows after which its state is wanted.
        previous_us: The time of the key's previous row.
        is_idle: Whether the idle function has been called since that row.
        ends_idle: Call the idle function after the last row.
        is_live: Start from the object that the key's previous request left in the runner.
        keeps_live: Leave the final state in the runner, instead of encoding it.
    """

    cuts: list[int] = []
    previous_us: int | None = None
    is_idle: bool = False
    ends_idle: bool = False
    is_live: bool = False
    keeps_live: bool = False


class RunRequest(msgspec.Struct):
    """The work for some keys of the step with the id `step`, as columns.

    Attributes:
        rows: The rows of each key in turn.
        times: The time of each row, which is the value of its `time_column`.
        keys: The values of each key's columns, as a JSON array.
        ends: The index after each key's last row.
        states: The encoded state that each key starts from, or None for the initial one.
        plans: The plans that differ from the default, by key.
    """

    step: str
    rows: bytes
    times: list[int]
    keys: list[str]
    ends: list[int]
    states: list[bytes | None]
    plans: dict[str, KeyPlan] = {}
    time_column: str = "ts"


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
    """The outcome of a request. A state that was not encoded is None.

    Attributes:
        states: The final state of each key.
        cut_states: The states at the cuts, by key.
        lost: The keys whose live object is gone, or was spoiled by a failing call. They have no results, and must be
            repeated from an encoded state.
        results: The results by table, in several parts if their types differ.
        warning: Why a state could not be encoded.
        error: Why the request could not be run at all.
        seconds: The time that the function took.
    """

    states: list[bytes | None] = []
    cut_states: dict[str, list[bytes | None]] = {}
    lost: set[str] = set()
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
