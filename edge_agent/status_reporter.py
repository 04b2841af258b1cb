"""Report the agent's state: in its status file, in its health reports to the server, and to systemd."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Protocol

from edge_agent.enrollment.renewal import CertificateRenewer
from edge_agent.functions.supervision.function_status import describe_stuck_call, list_hints
from edge_agent.functions.supervision.supervisor import FunctionSupervisor
from edge_agent.settings import (
    AgentSettings,
)
from edge_agent.stream_names import StreamNameChecker
from edge_agent.systemd_notify import SystemdNotifier
from edge_agent.uplink.sender import Sender
from edgewater.protocol.health_reports import join_problems
from edgewater.status.agent import AgentStatus
from edgewater.status.base import ServiceState
from edgewater.status.health import process_health
from edgewater.status.notices import make_load_notice
from edgewater.status.status_file import StatusFile

if TYPE_CHECKING:
    from edge_agent.deployments.service import DeploymentService

log = logging.getLogger("edgewater.agent")


class ProblemSource(Protocol):
    @property
    def problem(self) -> str:
        """The current problem, or "" if there is none."""


class StatusReporter:
    """Collects the state of the agent's parts. Call it in the main thread."""

    def __init__(
        self,
        settings: AgentSettings,
        device: str,
        sender: Sender,
        supervisor: FunctionSupervisor,
        *,
        stream_names: StreamNameChecker,
        identity: CertificateRenewer | None,
        deployments: DeploymentService | None,
        single_run: ProblemSource | None,
        watchdog: ProblemSource | None,
        disk: ProblemSource | None = None,
    ) -> None:
        self._settings = settings
        self._device = device
        self._sender = sender
        self._supervisor = supervisor
        self._stream_names = stream_names
        self._identity = identity
        self._deployments = deployments
        self._single_run = single_run
        self._watchdog = watchdog
        self._disk = disk

        self._file = StatusFile(settings.run_dir or None, f"agent-{device}")
        self._stuck_functions: set[str] = set()
        self._sender_iterations = 0

    def write(self, state: ServiceState) -> None:
        """Write the status file, and pass the current problems on to the next health report."""
        sources: list[ProblemSource | None] = [
            self._deployments,
            self._single_run,
            self._supervisor,
            self._watchdog,
        ]
        problems = [source.problem for source in sources if source is not None]
        dead_threads = [notice["text"] for notice in self._file.threads.list_notices()]
        self._sender.health_reporter.fallbacks = self._list_fallbacks()
        self._sender.health_reporter.other_problem = join_problems((*problems, *dead_threads))

        self._report_stuck_calls()
        self._sender.health_reporter.load_warning = next(iter(self._list_load_warnings()), "")
        self._file.write(self._build_status(state))

    def get_fields(self, state: ServiceState) -> dict[str, Any]:
        """Return the JSON object of the status file, without writing it."""
        return self._file.stamp(self._build_status(state)).to_document()

    def notify_systemd(self, notifier: SystemdNotifier, now_s: float) -> None:
        """Report readiness, liveness and status to systemd.

        The sender's loop runs at least once a second unless it is blocked on the disk or a lock, so its progress feeds
        the watchdog and the liveness endpoint.
        """
        if self._supervisor.has_started:
            notifier.notify_ready()
        if self._sender.iterations != self._sender_iterations:
            self._sender_iterations = self._sender.iterations
            notifier.ping_watchdog(now_s)
            process_health.beat("sender")

        sender = self._sender.status
        bridge_state = "a bridge answers" if sender.session_answered else "no bridge has answered yet"
        text = f"connected to {sender.connected_url}, {bridge_state}" if sender.connected_url else "not connected"
        problems = (*self._list_fallbacks(), sender.last_error, self._supervisor.problem)
        problem = next(filter(None, problems), self._sender.health_reporter.stuck_call)
        notifier.notify_status(f"{self._device}: {text}" + (f"; {problem}" if problem else ""), now_s)

    def _list_fallbacks(self) -> tuple[str, ...]:
        """Return the problems of the agent's disk and files, which it runs in spite of, worst first."""
        fallbacks = (
            "" if self._disk is None else self._disk.problem,
            *self._sender.status.problems.fallbacks,
            "" if self._identity is None else self._identity.problem,
            "" if self._deployments is None else self._deployments.fallback,
        )
        return tuple(filter(None, fallbacks))

    def _report_stuck_calls(self) -> None:
        functions = self._supervisor.functions
        stuck = {function.name: describe_stuck_call(function) for function in functions if function.stuck_s}
        for name in stuck.keys() - self._stuck_functions:
            log.warning("function %s", stuck[name])
        self._stuck_functions = set(stuck)
        self._sender.health_reporter.stuck_call = "; ".join(stuck.values())

    def _list_load_warnings(self) -> list[str]:
        by_file = {
            function.path: function.load_warning for function in self._supervisor.functions if function.load_warning
        }
        return sorted(by_file.values())

    def _build_status(self, state: ServiceState) -> AgentStatus:
        spool = self._sender.spool
        counts = spool.counts
        sender = self._sender.status
        uplink = self._sender.send_window
        identity = self._identity

        return AgentStatus(
            state=state,
            device=self._device,
            ready=True,
            batches_accepted=counts.accepted_batches,
            rows_accepted=counts.accepted_rows,
            batches_sent=sender.batches_sent,
            rows_sent=sender.rows_sent,
            bytes_sent=sender.bytes_sent,
            messages_resent=sender.messages_resent,
            batches_durable=counts.trimmed_batches,
            rows_durable=counts.trimmed_rows,
            batches_dropped=counts.dropped_batches,
            rows_dropped=counts.dropped_rows,
            batches_damaged=counts.damaged_batches,
            rows_damaged=counts.damaged_rows,
            rows_held=self._sender.intake.held_rows,
            spool_batches=spool.batches,
            spool_bytes=spool.bytes,
            spool_bytes_max=self._settings.spool_bytes_max,
            unacked_bytes=uplink.unacked_bytes,
            clock="not set" if self._sender.is_clock_unset else "set",
            connected=sender.connected_url,
            bridge_answered=sender.session_answered,
            connections=sender.connections,
            reconnects=sender.reconnects,
            hellos=sender.hellos,
            last_error=sender.last_error,
            fallbacks=self._list_fallbacks(),
            stalled=self._sender.delivery.stalled,
            function_rows_lost=self._supervisor.losses.rows + self._sender.intake.lost_rows,
            function_messages_lost=self._supervisor.losses.messages,
            functions=self._supervisor.describe_functions(),
            notices=[
                *self._sender.spool_writer.list_notices(),
                *list_hints(self._supervisor.functions),
                *(make_load_notice(self._device, warning) for warning in self._list_load_warnings()),
            ],
            warnings=self._stream_names.check(
                (function.name, function.declaration) for function in self._supervisor.functions
            ),
            identity=None if identity is None else identity.status(),
            alarms=[identity.problem] if identity is not None and identity.problem else [],
            deployments=None if self._deployments is None else self._deployments.get_status_fields(),
        )
