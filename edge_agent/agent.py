"""The agent's main loop, which connects the function processes, the spool and the MQTT uplink.

Each function runs in its own process. Rows flow through three threads:

    function processes -> main thread (supervisor) -> sender thread (spool, uplink) -> network thread (paho) -> broker

Messages for `on_topic` functions flow the other way: network thread -> mailboxes -> main thread -> function processes.

On SIGTERM or SIGINT, the functions get STOP_TIMEOUT_S to send their buffered rows. If `drain_timeout_s` is set, the
sender then continues until every accepted batch is durable in the message log or the timeout expires. A second signal
ends the drain. On SIGUSR1, changed function files are reloaded while the functions of other files keep running.

The syntax of each function file is checked before anything starts. If no source can be loaded, the agent exits, because
the user must fix it. If some sources load, they run and the others are retried.

Guarantees: see `edge_agent/spool/spool.py` and `edge_agent/uplink/send_window.py`. Messages are delivered to functions
at most once (see `edge_agent/functions/supervisor.py`). The agent can be killed at any time and resumes from its spool.
"""

from __future__ import annotations

import logging
import random
import secrets
import signal
import ssl
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import FrameType
from typing import Any

from edge_agent.calls.handler import Answering
from edge_agent.clock.system_clock import Machine
from edge_agent.enrollment.renewal import IdentityUpkeep
from edge_agent.functions.fork_server_client import WarmParent
from edge_agent.functions.ipc_messages import Batch
from edge_agent.uplink.mqtt_connection import Connection, Event, Take, no_function
from edge_agent.uplink.send_window import Uplink, UplinkSettings
from edge_agent.uplink.spool_writer import Submitted
from edgewater.errors import EdgewaterError, SettingsError, StopError
from edgewater.protocol import acknowledgements, topics
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints, parse_mqtt_url
from edgewater.system.clock import SystemClock
from edgewater.system.last_good_files import locate
from edgewater.system.status_file import StatusFile
from edgewater.text.plurals import count_of
from edgewater.tls.identity import client_context

from .clock.correction import keeper_for
from .functions.http_ports import HttpSettings
from .functions.loader import check_syntax
from .functions.supervisor import Source, Supervisor, Token
from .settings import PRIORITY_DEFAULT, AgentSettings, checked, device_of
from .spool.spool import NewBatch, Spool, SpoolSettings
from .stream_names import StreamNames
from .systemd_notify import Notifier
from .uplink.reconnect import Reconnect
from .uplink.sender import Sender

__all__ = ["Agent"]

BUILTINS = ("host",)
EXIT_OK = 0
EXIT_FAILED = 1
EXIT_NOT_DRAINED = 3
_STATUS_INTERVAL_S = 0.5

log = logging.getLogger("edgewater.agent")


def sources_of(files: Sequence[str], builtins: str) -> list[Source]:
    """Return the sources to run: the files in order, then the built-in functions. The default is `host`.

    Raise SettingsError for an unknown built-in function, and StopError for a file that is unreadable or does not
    compile.
    """
    names = [name.strip() for name in builtins.split(",") if name.strip()]
    for name in names:
        if name not in BUILTINS:
            raise SettingsError(f"there is no built-in function {name}; known: {', '.join(BUILTINS)}")
    for file in files:
        check_syntax(Path(file))
    if not files and not names:
        names = [BUILTINS[0]]
    return [Source(str(Path(file).resolve())) for file in files] + [Source(name, builtin=True) for name in names]


def _content(source: Source) -> int:
    return hash(locate(Path(source.path)).read_bytes())


class Agent:
    """The agent of one device. Call `run()` in the main thread."""

    def __init__(self, settings: AgentSettings, files: Sequence[str]) -> None:
        """Validate the settings and open the spool. Raise StopError if the user must fix something."""
        self._settings = settings
        self._priorities: Mapping[str, int] = checked(settings)
        self.device = device_of(settings)
        self._stream_names = StreamNames(self.device, self._priorities)
        self._clock = SystemClock()
        self._connect = Connector(settings, self.device)
        sources = sources_of(files, settings.functions)
        rng = random.SystemRandom()
        self._identity = IdentityUpkeep(Path(settings.identity), self._clock, rng) if settings.identity else None
        endpoints = parse_mqtt_endpoints(settings.mqtt, "mqtt")
        reconnect = Reconnect(endpoints, settings.balancing, rng, settings.broker_return_s)
        spool_settings = SpoolSettings(
            settings.spool_bytes_max, settings.spool_policy, settings.compress, settings.ledger
        )
        self._spool = Spool(
            settings.dir, self.device, spool_settings, self._clock, random_32=lambda: secrets.randbits(32)
        )
        uplink = Uplink(
            UplinkSettings(settings.unacked_bytes_max, settings.stall_s),
            rng,
            lambda: secrets.token_bytes(acknowledgements.NONCE_BYTES),
        )
        self._warm = WarmParent()
        self._supervisor = Supervisor(
            sources,
            self._submit,
            self._clock,
            batch_rows=settings.batch_rows,
            flush_interval_s=settings.flush_interval_s,
            want=lambda filters: self._calls.want(filters),  # noqa: PLW0108 - there is no sender yet
            http=HttpSettings(
                settings.http_host, settings.http_port, settings.http_body_bytes_max, settings.http_connections_max
            ),
            start=self._warm.start,
        )
        self.sender = Sender(
            self._spool,
            uplink,
            reconnect,
            connect=self._connect,
            clock=self._clock,
            answer=self._supervisor.answer,
            subscribed=self._supervisor.subscribed,
            commit_interval_s=settings.spool_commit_interval_s,
            clock_keeper=keeper_for(self._spool, Machine(), settings.clock_wait_s),
        )
        self._calls = Answering(settings, self._supervisor, self.sender, lambda: self.status_fields("running"))
        self._connect.take = self._calls.take
        self._files = {source: _content(source) for source in sources if not source.builtin}
        self._renew = False
        self._status = StatusFile(settings.run_dir or None, f"agent-{self.device}")
        self._status_at_s = 0.0
        self._notifier = Notifier()
        self._turns = 0
        self._signals = 0

    def _submit(self, token: Token, function: str, version: bytes, batch: Batch) -> None:
        new_batch = NewBatch(
            batch.stream,
            batch.rows,
            batch.body,
            function,
            version,
            self._priorities.get(batch.stream, PRIORITY_DEFAULT),
            batch.trace,
        )
        self.sender.submit(Submitted(token, new_batch))

    # -- running -----------------------------------------------------------------------------------------------

    def run(self) -> int:
        """Run until a signal arrives, and return the exit status."""
        self._take_signals()
        self.sender.start()
        log.info("agent %s runs, spool in %s", self.device, self._settings.dir)
        try:
            self._poll_while(lambda: self._signals == 0, "running")
            self._notifier.stopping()
            self.sender.hurry()
            self._supervisor.stop()
            self._poll_while(lambda: not self._supervisor.ended, "stopping")
            return self._drain() if self.sender.failure is None else EXIT_FAILED
        finally:
            self._supervisor.close()
            self._warm.close()
            self.sender.stop()
            self._supervisor.tell_lost()
            self._write_status("stopped")
            self._notifier.close()
            if self.sender.failure is not None:
                raise _as_stop(self.sender.failure)

    def _take_signals(self) -> None:
        def count_stop_signal(_number: int, _frame: FrameType | None) -> None:
            self._signals += 1

        signal.set_wakeup_fd(self._supervisor.wake_descriptor, warn_on_full_buffer=False)
        signal.signal(signal.SIGTERM, count_stop_signal)
        signal.signal(signal.SIGINT, count_stop_signal)
        signal.signal(signal.SIGUSR1, lambda *_: setattr(self, "_renew", True))

    def _renew_changed(self) -> None:
        self._renew = False
        for source, previous_hash in self._files.items():
            try:
                check_syntax(Path(source.path))
                self._files[source] = _content(source)
            except (EdgewaterError, OSError) as error:
                log.warning("%s; the previous version keeps running", error)
            if self._files[source] != previous_hash:
                self._supervisor.renew(source)

    def _poll_while(self, condition: Callable[[], bool], state: str) -> None:
        while condition() and self.sender.failure is None:
            if self._renew:
                self._renew_changed()
            self._supervisor.poll(max(0.0, min(self._status_at_s - self._clock.monotonic_s(), self._calls.pause_s)))
            self._calls.turn()
            if self._supervisor.deserted:
                self._warm.close()
            if self._supervisor.unloadable:
                raise StopError(f"no function could be loaded: {self._supervisor.unloadable}")
            now_s = self._clock.monotonic_s()
            if now_s >= self._status_at_s:
                self._status_at_s = now_s + _STATUS_INTERVAL_S
                if self._identity is not None and self._identity.poll(bool(self.sender.status.connected_url)):
                    self._connect.come_anew()
                    self.sender.connect_anew()
                self._calls.listen()
                self._write_status(state)
                self._notify(now_s)

    def _notify(self, now_s: float) -> None:
        """Report readiness, liveness and status to systemd.

        The sender's loop runs at least once a second unless it is blocked on the disk or a lock, so its progress feeds
        the watchdog.
        """
        if self._supervisor.settled:
            self._notifier.ready()
        if self.sender.turns != self._turns:
            self._turns = self.sender.turns
            self._notifier.alive(now_s)
        sender = self.sender.status
        bridge_state = "a bridge answers" if sender.session_answered else "no bridge has answered yet"
        text = f"connected to {sender.connected_url}, {bridge_state}" if sender.connected_url else "not connected"
        problem = sender.last_error or self._supervisor.problem
        self._notifier.status(f"{self.device}: {text}" + (f"; {problem}" if problem else ""), now_s)

    def _drain(self) -> int:
        if self._settings.drain_timeout_s <= 0:
            return EXIT_OK
        end_s = self._clock.monotonic_s() + self._settings.drain_timeout_s
        signals = self._signals
        self._poll_while(
            lambda: not self.sender.idle and self._clock.monotonic_s() < end_s and self._signals == signals, "draining"
        )
        if self.sender.idle:
            log.info("drained: everything accepted is durable in the log")
            return EXIT_OK
        log.warning(
            "not drained: %s left in the spool %s for the next start",
            count_of(self._spool.batches, "batch", "batches"),
            self._settings.dir,
        )
        return EXIT_NOT_DRAINED

    # -- status ------------------------------------------------------------------------------------------------

    def _write_status(self, state: str) -> None:
        certificate_problem = "" if self._identity is None else self._identity.problem
        self.sender.reporting.other_problem = certificate_problem or self._supervisor.problem
        self._status.write(**self.status_fields(state))

    def status_fields(self, state: str) -> dict[str, Any]:
        """Return the fields of the status file. Counters start with the process, except for the spool's contents."""
        counts = self._spool.counts
        sender = self.sender.status
        uplink = self.sender.uplink
        clock_corrector = self.sender.clock_keeper
        return {
            "state": state,
            "device": self.device,
            "ready": True,
            "batches_accepted": counts.accepted_batches,
            "rows_accepted": counts.accepted_rows,
            "batches_sent": sender.batches_sent,
            "rows_sent": sender.rows_sent,
            "bytes_sent": sender.bytes_sent,
            "messages_resent": sender.messages_resent,
            "batches_durable": counts.trimmed_batches,
            "rows_durable": counts.trimmed_rows,
            "batches_dropped": counts.dropped_batches,
            "rows_dropped": counts.dropped_rows,
            "batches_damaged": counts.damaged_batches,
            "rows_damaged": counts.damaged_rows,
            "spool_batches": self._spool.batches,
            "spool_bytes": self._spool.bytes,
            "spool_bytes_max": self._settings.spool_bytes_max,
            "unacked_bytes": uplink.unacked_bytes,
            "clock": "not set" if clock_corrector is not None and clock_corrector.problem else "set",
            "connected": sender.connected_url,
            "bridge_answered": sender.session_answered,
            "connections": sender.connections,
            "hellos": sender.hellos,
            "last_error": sender.last_error,
            "function_rows_lost": self._supervisor.losses.rows,
            "function_messages_lost": self._supervisor.losses.messages,
            "functions": self._supervisor.states(),
            "warnings": self._stream_names.check(
                (function.name, function.declaration) for function in self._supervisor.functions
            ),
            **self._identity_fields(),
        }

    def _identity_fields(self) -> dict[str, Any]:
        if self._identity is None:
            return {}
        problem = self._identity.problem
        return {"identity": self._identity.status(), "alarms": [problem] if problem else []}


class Connector:
    """Creates the agent's MQTT connections.

    The connections share one client id per certificate and one TLS context, which is loaded only if a URL needs it.
    """

    def __init__(self, settings: AgentSettings, device: str) -> None:
        self._device = device
        self.come_anew()
        self._settings = settings
        self.take: Take = no_function
        """The callback that receives messages for functions."""
        self._topic = topics.ack_topic(device)
        self._tls: ssl.SSLContext | None = None
        urls = [endpoint.url for endpoint in parse_mqtt_endpoints(settings.mqtt, "mqtt")]
        if any(parse_mqtt_url(url).tls for url in urls):
            self._tls = client_context(Path(settings.identity)) if settings.identity else ssl.create_default_context()

    def come_anew(self) -> None:
        """Choose a new client id, so that the broker lets the next connection coexist with the current one."""
        # The id is random so that a device and its clone, whose spools do not conflict, do not disconnect each other.
        self._client_id = f"edgewater-{self._device}-{secrets.token_hex(4)}"

    def __call__(self, url: str, deliver: Callable[[Event], None]) -> Connection:
        return Connection(
            url,
            client_id=self._client_id,
            topic=self._topic,
            deliver=deliver,
            take=self.take,
            tls=self._tls,
            queued_bytes_max=self._settings.unacked_bytes_max,
            version=self._settings.mqtt_version,
        )


def _as_stop(failure: BaseException) -> BaseException:
    """Return the exception with which the process exits.

    The exit status is 1 if the user must fix something and 70 for a bug (see `edgewater/cli/error_messages.py`).
    """
    return StopError(str(failure)) if isinstance(failure, EdgewaterError) else failure
