"""Give a new embedded log one partition, and add more when a job needs them for its processes.

Each partition that gets rows costs a sync of its own, and only a job with `processes=` gains from several. `up` grows
the log by running `edgewater shards add-partitions` as a child, so that it goes on supervising meanwhile.

Guarantees: whether the log must grow follows from its shard table, which that command writes last. So `up` stores
nothing, and repeats the command after any kill or restore. It leaves the log alone if the user has set `partitions`, or
if the shards have ever been in more than one partition.
"""

import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from typing import IO

from edgewater.errors import StopError
from edgewater.limits import SHARDS
from edgewater.status.ingest import BridgeStatus
from edgewater.system.backoff import Backoff
from edgewater.system.error_messages import make_printable
from edgewater.system.processes.own_command import edgewater_command
from edgewater.system.shared_files import last_good_files
from edgewater_server.serving.child_processes import exit_with_parent

from .stack import Stack

FIRST_PARTITIONS = 1
GROWN_PARTITIONS = 4
_RETRY_S = (1.0, 60.0)
_BRIDGE_WAIT_S = 60.0
"""How long the bridge has to report the new shard table before the command is repeated."""


class LogPartitions:
    """The partitions of the embedded log, as the bridge reports them. Call `poll()` regularly."""

    def __init__(self, stack: Stack, on_event: Callable[[str], None]) -> None:
        self._stack = stack
        self._on_event = on_event
        self._command: _Command | None = None
        self._backoff = Backoff(*_RETRY_S)
        self._retry_at_s = 0.0
        self.failure = ""
        """Why the last attempt to grow the log has failed."""

    def request_several(self) -> int | None:
        """Grow the log if it may, and return its number of partitions. Return None until that number is final."""
        bridge = self._stack.supervisor.status("bridge", BridgeStatus)
        if bridge is None or not bridge.partitions:
            return None

        # An interrupted command may have left partitions without shards.
        has_used_one_partition = bridge.table == 1 and bridge.partitions[0]["shards"] == SHARDS
        if not has_used_one_partition or self._stack.configuration.is_set("bridge", "partitions"):
            return len(bridge.partitions)

        if self._command is None and time.monotonic() >= self._retry_at_s:
            try:
                self._command = self._start_command(max(GROWN_PARTITIONS, len(bridge.partitions)))
            except (OSError, StopError) as error:
                self._note_failure(str(error))
        return None

    def poll(self) -> None:
        """Note the result of the command if it has just ended."""
        if self._command is None or (error := self._command.poll_error()) is None:
            return

        self.close()
        if error:
            self._note_failure(error)
        else:
            self.failure = ""
            self._retry_at_s = time.monotonic() + _BRIDGE_WAIT_S
            self._on_event("added partitions to the log, so that a job can run in several processes")

    def close(self) -> None:
        if self._command is not None:
            self._command.close()
            self._command = None

    def _note_failure(self, reason: str) -> None:
        self.failure = make_printable(reason)
        self._retry_at_s = time.monotonic() + self._backoff.next_s()

    def _start_command(self, count: int) -> _Command:
        """Start `shards add-partitions` with the bridge's connection. The saved settings may be broken."""
        stack = self._stack
        assert stack.addresses is not None, "the bridge runs"
        copies_dir = stack.supervisor.copies_dir / "bridge"
        with last_good_files.reading_copies(copies_dir):
            connection = stack.configuration.describe_embedded_log(stack.addresses.bootstrap_servers)

        options = ["--bootstrap-servers", connection.bootstrap_servers, "--identity", connection.identity]
        options += stack.configuration.build_arguments("kafka_client")
        return _Command(
            edgewater_command("shards", "add-partitions", str(count), "--no-wait", *options),
            {**os.environ, **stack.supervisor.environment, last_good_files.VARIABLE: str(copies_dir)},
        )


class _Command:
    """A child process whose error message is kept."""

    def __init__(self, command: Sequence[str], environment: dict[str, str]) -> None:
        self._stderr: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115 - `close()` closes it
        try:
            self._process = subprocess.Popen(
                command,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=self._stderr,
                start_new_session=True,
                preexec_fn=exit_with_parent(),  # noqa: PLW1509 - `up` has no threads
            )
        except BaseException:
            self._stderr.close()
            raise

    def poll_error(self) -> str | None:
        """Return why the command has failed, an empty string if it has succeeded, or None while it runs."""
        status = self._process.poll()
        if status is None:
            return None
        if status == 0:
            return ""

        self._stderr.seek(0)
        last_line = self._stderr.read().decode("utf-8", "replace").strip().rpartition("\n")[2]
        return last_line.removeprefix("edgewater: ") or f"`edgewater shards` exited with status {status}"

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._stderr.close()
