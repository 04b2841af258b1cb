"""The agent: functions in processes of their own, one thread that sends, one that talks MQTT, and this main thread.

    function processes -> main thread (supervisor) -> sender thread (spool, uplink) -> network thread (paho) -> broker

and back, for functions on_topic: network thread -> mailboxes -> main thread -> function processes.

On SIGTERM or SIGINT the functions send what they have (STOP_PATIENCE_S); with `drain_timeout_s` the sender then goes on
until everything accepted is durable in the log, or the time is over. A second signal ends the waiting. On SIGUSR1
the files that have changed are loaded again, and the functions of the others go on.

A function file is looked at before anything starts; when none of the sources can be loaded the agent ends, since a
person has to act; when some can, those go on, and the others are tried again.

**Delivery**: see `edge_agent/spool/spool.py` and `edge_agent/uplink/send_window.py`; messages for functions at
most once,
see `supervisor.py`. Killed at any moment, the agent goes on with the spool as it finds it.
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
EXIT_OK, EXIT_FAILED, EXIT_NOT_DRAINED = 0, 1, 3
_STATUS_INTERVAL_S = 0.5

log = logging.getLogger("edgewater.agent")


def sources_of(files: Sequence[str], builtins: str) -> list[Source]:
    """What to run: files in order, then built-in functions; `host` when nothing is named. SettingsError otherwise."""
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
    """One agent; `run` in the main thread until a signal."""

    def __init__(self, settings: AgentSettings, files: Sequence[str]) -> None:
        """Check everything and open the spool. StopError says what a person has to do."""
        self._settings = settings
        self._priorities: Mapping[str, int] = checked(settings)
        self.device = device_of(settings)
        self._stream_names = StreamNames(self.device, self._priorities)
        self._clock = SystemClock()
        self._connect = Connector(settings, self.device)
        sources = sources_of(files, settings.functions)
        generator = random.SystemRandom()
        self._identity = IdentityUpkeep(Path(settings.identity), self._clock, generator) if settings.identity else None
        endpoints = parse_mqtt_endpoints(settings.mqtt, "mqtt")
        reconnect = Reconnect(endpoints, settings.balancing, generator, settings.broker_return_s)
        spool_settings = SpoolSettings(
            settings.spool_bytes_max, settings.spool_policy, settings.compress, settings.ledger
        )
        self._spool = Spool(
            settings.dir, self.device, spool_settings, self._clock, random_32=lambda: secrets.randbits(32)
        )
        uplink = Uplink(
            UplinkSettings(settings.unacked_bytes_max, settings.stall_s),
            generator,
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
        new = NewBatch(
            batch.stream,
            batch.rows,
            batch.body,
            function,
            version,
            self._priorities.get(batch.stream, PRIORITY_DEFAULT),
            batch.trace,
        )
        self.sender.submit(Submitted(token, new))

    # -- running -----------------------------------------------------------------------------------------------

    def run(self) -> int:
        """Until a signal; the exit status."""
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
        def took(_number: int, _frame: FrameType | None) -> None:
            self._signals += 1

        signal.set_wakeup_fd(self._supervisor.wake_descriptor, warn_on_full_buffer=False)
        signal.signal(signal.SIGTERM, took)
        signal.signal(signal.SIGINT, took)
        signal.signal(signal.SIGUSR1, lambda *_: setattr(self, "_renew", True))

    def _renew_changed(self) -> None:
        self._renew = False
        for source, before in self._files.items():
            try:
                check_syntax(Path(source.path))
                self._files[source] = _content(source)
            except (EdgewaterError, OSError) as error:
                log.warning("%s; the version before goes on", error)
            if self._files[source] != before:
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
        """Tell systemd. The sender turns once a second at least, unless the disk or a lock holds it."""
        if self._supervisor.settled:
            self._notifier.ready()
        if self.sender.turns != self._turns:
            self._turns = self.sender.turns
            self._notifier.alive(now_s)
        sender = self.sender.status
        reach = "a bridge answers" if sender.session_answered else "no bridge has answered yet"
        text = f"connected to {sender.connected_url}, {reach}" if sender.connected_url else "not connected"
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
            "not drained: %d batches wait in the spool %s for the next start", self._spool.batches, self._settings.dir
        )
        return EXIT_NOT_DRAINED

    # -- status ------------------------------------------------------------------------------------------------

    def _write_status(self, state: str) -> None:
        certificate = "" if self._identity is None else self._identity.problem
        self.sender.reporting.other_problem = certificate or self._supervisor.problem
        self._status.write(**self.status_fields(state))

    def status_fields(self, state: str) -> dict[str, Any]:
        """What the status file says; counters since the process began, but for what the spool holds."""
        counts, sender, uplink = self._spool.counts, self.sender.status, self.sender.uplink
        keeper = self.sender.clock_keeper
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
            "clock": "not set" if keeper is not None and keeper.problem else "set",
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
    """Makes the agent's connections: one client id for each identity, one TLS context, loaded when a URL needs it."""

    def __init__(self, settings: AgentSettings, device: str) -> None:
        self._device = device
        self.come_anew()
        self._settings = settings
        self.take: Take = no_function
        """Gets the messages for functions."""
        self._topic = topics.ack_topic(device)
        self._tls: ssl.SSLContext | None = None
        urls = [endpoint.url for endpoint in parse_mqtt_endpoints(settings.mqtt, "mqtt")]
        if any(parse_mqtt_url(url).tls for url in urls):
            self._tls = client_context(Path(settings.identity)) if settings.identity else ssl.create_default_context()

    def come_anew(self) -> None:
        """The next connection is another client to the broker, which then has room for both."""
        # Random, so that a device and its clone, whose spools do no harm to each other, do not throw each other out.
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
    """What the process ends with: status 1 where a person has to act, 70 for a fault of Edgewater
    (`edgewater/cli/error_messages.py`)."""
    return StopError(str(failure)) if isinstance(failure, EdgewaterError) else failure
