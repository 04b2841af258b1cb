"""The agent's entry point to deployments: accept signed states from the controller, and report to it.

    network thread -> on_message() -> worker (openssl) -> reconciler -> workers (disk, downloads) and the supervisor

The main thread calls `poll()` whenever it wakes, which is at least twice a second. Deployments add no timer and no
thread of their own while nothing changes.

Guarantees: a desired state takes effect only if it is signed for this device and its present nonce. The nonce changes
at each start, after each accepted state and every NONCE_LIFE_S, or with the next report after that time.

Limits: reports other than the last are at least REPORT_GAP_S apart, and one signature is checked at a time.
"""

from __future__ import annotations

import functools
import logging
import math
import secrets
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from edge_agent.enrollment.renewal import CertificateRenewer, create_renewer
from edge_agent.functions.supervision.supervisor import FunctionSupervisor
from edge_agent.settings import AgentSettings, resolve_device_name
from edgewater.errors import DecodeError, EdgewaterError, SettingsError, quote_value
from edgewater.protocol import deployments as protocol
from edgewater.protocol.deployments import (
    CertificateReceipt,
    DeploymentReport,
    DesiredDeployment,
    Report,
    ReportRequest,
    SignedState,
)
from edgewater.status.agent import DeploymentsEntry
from edgewater.system.clock import Clock
from edgewater.tls.identity import read_certificate_info
from edgewater.tls.identity_files import CERTIFICATE

from .device_platform import detect_platform
from .downloads import Downloader
from .installer import ReleaseInstaller
from .link import ControllerLink
from .reconciler import Assignment, Reconciler, clip_text
from .signatures import decrypt_secrets, verify_state
from .state import Revision
from .store import ReleaseStore
from .worker import Worker

if TYPE_CHECKING:
    from .agent_upgrades import AgentUpgrader

STORE_FOLDER = "deployments"
"""The folder of the state and the releases, inside the spool's folder."""
NONCE_LIFE_S = 600.0
REPORT_GAP_S = 1.0
PROGRESS_INTERVAL_S = 10.0
REPEAT_MIN_S = 5.0
"""Until a receipt arrives, reports start this far apart. A controller that starts with the broker may miss some."""
FALLBACK_REPORTED_S = 3600.0
"""Damage that was found at the start is reported for this long after the first connection."""
_STEP_S = 0.25
_SETTLED_STEP_S = 5.0

log = logging.getLogger("edgewater.deployments")


class _OpenedState(NamedTuple):
    id: str
    assignments: dict[str, Assignment | None]
    agent: DesiredDeployment | None


class DeploymentService:
    """The deployments of one agent. Unless noted otherwise, call the methods from the main thread."""

    def __init__(
        self,
        settings: AgentSettings,
        supervisor: FunctionSupervisor,
        link: ControllerLink,
        clock: Clock,
        upgrader: AgentUpgrader | None = None,
    ) -> None:
        """Deploy the stored revisions. Raise StopError if the device has no certificate or the state is unreadable."""
        self.link = link
        self._device = resolve_device_name(settings)
        self._identity = Path(settings.deployments_identity or settings.identity)
        self._renewer = self._create_renewer(settings, clock)
        self._wake = supervisor.wake
        self._clock = clock
        self._platform = detect_platform()
        downloader = Downloader(link.send, clock)
        self._downloaders = [downloader] if upgrader is None else [downloader, upgrader.downloader]
        self._verifier = Worker(self._wake)
        folder = settings.dir.absolute() / STORE_FOLDER
        installer = ReleaseInstaller(ReleaseStore(folder, self._platform), downloader, Worker(self._wake), clock)
        self._reconciler = Reconciler(folder, supervisor, installer, Worker(self._wake), clock)
        self._supervisor = supervisor
        self._upgrader = upgrader
        self._controller_answered = False
        """Whether this process has accepted a desired state."""
        self._refusal = ""
        self._first_connected_s = math.inf
        self._send_interval_s = settings.send_interval_s
        self._idle_interval_s = settings.send_interval_s or protocol.REPORT_INTERVAL_S
        self._stored_certificate_id: bytes | None = None
        """The certificate that the controller has confirmed on this connection."""
        self._reported_origins: dict[str, dict[str, int]] = {}
        self._change_nonce()
        self._incoming: SignedState | None = None
        self._reported: object = None
        self._last_report: Report | None = None
        self._reported_at_s = self._subscribed_at_s = self._step_at_s = float("-inf")
        self._deployments: tuple[DeploymentReport, ...] = self._describe()

    def _create_renewer(self, settings: AgentSettings, clock: Clock) -> CertificateRenewer | None:
        """Return a renewer for a certificate that only deployments use. The agent renews its own."""
        if self._identity == Path(settings.identity):
            return None
        name = read_certificate_info(self._identity).name
        if name != self._device:
            raise SettingsError(
                f"this device is {quote_value(self._device)}, but the certificate in deployments_identity is for "
                f"{quote_value(name)}; set device to that name, or enroll under the device's name"
            )
        return create_renewer(self._identity, settings.proxy, clock)

    # -- from other threads ------------------------------------------------------------------------------------

    def on_message(self, payload: bytes) -> None:
        """Take a message from the controller. The network thread calls this."""
        self.link.has_worked = True
        try:
            message = protocol.decode_from_controller(payload)
        except DecodeError as error:
            log.debug("%s", error)  # A newer controller may know more kinds of messages.
            return
        if isinstance(message, SignedState) and message.nonce == self._nonce:
            self._incoming = message
            self._wake()
        elif isinstance(message, SignedState | ReportRequest):
            self._request_report()
        elif isinstance(message, CertificateReceipt):
            self._stored_certificate_id = message.certificate_id
        else:
            for downloader in self._downloaders:
                downloader.on_reply(message)

    def on_subscription_result(self, refused: str) -> None:
        """Report on each new connection. The sender's thread calls this."""
        self.link.on_subscription_result(refused)
        for downloader in self._downloaders:
            downloader.on_connected()
        self._subscribed_at_s = self._clock.monotonic_s()
        self._request_report()

    def _request_report(self) -> None:
        self._stored_certificate_id = None
        self._report_requested = True
        self._wake()

    # -- from the main thread ----------------------------------------------------------------------------------

    def poll(self) -> None:
        """Do what is due. This does not block."""
        now_s = self._clock.monotonic_s()
        self.link.poll(now_s)
        if self.link.connected:
            self._first_connected_s = min(self._first_connected_s, now_s)
        has_news = self._verifier.finish() | self._reconciler.finish_jobs()
        if self._upgrader is not None:
            has_news |= self._upgrader.worker.finish()
        if self._incoming is not None and not self._verifier.busy:
            signed, self._incoming = self._incoming, None
            if signed.nonce == self._nonce:
                self._verifier.start(functools.partial(self._open_state, signed), self._accept, self._refuse)
        if not (has_news or self._report_requested or now_s >= self._step_at_s):
            return
        if self._renewer is not None:
            self._renewer.poll(self.link.is_healthy)
        self._reconciler.step(self.link.connected)
        # What is reported must survive a power cut, and the nonce must outlast the report.
        if not (self._reconciler.is_saving or self._verifier.busy):
            if self._upgrader is not None:
                self._upgrader.step(self._find_obstacle_to_restart())
            self._deployments = self._describe()
            self._report_if_due(now_s)
        is_settled = self._reconciler.is_settled and (self._upgrader is None or self._upgrader.is_settled)
        self._step_at_s = now_s + (_SETTLED_STEP_S if is_settled else _STEP_S)

    def _describe(self) -> tuple[DeploymentReport, ...]:
        agent = () if self._upgrader is None else self._upgrader.describe()
        return (*self._reconciler.describe(), *agent)[: protocol.DEPLOYMENTS_MAX]

    def _find_obstacle_to_restart(self) -> str:
        if not self._controller_answered:
            return "the controller"
        if not self._supervisor.has_started:
            return "the functions to start"
        # A restart would count against a function's revision. One that has never worked may be tried without end.
        for item in self._reconciler.describe():
            if item.state == protocol.TRIAL and (item.current_revision or not item.reason):
                return f"the trial of {item.name}"
        return ""

    def report_stop(self) -> None:
        """Tell the controller not to wait for this device. Do not call `poll()` afterwards."""
        # A new report could name a state that is not saved yet.
        if self._last_report is not None:
            self.link.send(msgspec.structs.replace(self._last_report, stopping=True))

    def _open_state(self, signed: SignedState) -> _OpenedState:
        """Verify a state and decrypt its secrets. This runs in a worker."""
        state = verify_state(signed, self._device, signed.nonce, self._identity)
        entries = {entry.name: entry for entry in state.deployments}
        agent = entries.pop(protocol.AGENT_DEPLOYMENT, None)
        assignments: dict[str, Assignment | None] = dict.fromkeys(entries)
        for entry in entries.values():
            if entry.release is not None:
                # The values must be the same after they have been saved as JSON.
                config = msgspec.json.decode(msgspec.json.encode(entry.config), type=dict[str, Any])
                decrypted = decrypt_secrets(entry.secrets, self._identity)
                revision = Revision(entry.revision, entry.release, config, decrypted, entry.attempt, entry.origins)
                assignments[entry.name] = Assignment(revision, entry.trial)
        return _OpenedState(state.id, assignments, agent)

    def _accept(self, opened: _OpenedState) -> None:
        self._change_nonce()
        self._controller_answered = True
        self._reconciler.accept(opened.id, opened.assignments)
        if self._upgrader is not None and opened.agent is not None:
            self._upgrader.accept(opened.agent)

    def _refuse(self, error: EdgewaterError) -> None:
        refusal = f"the desired state is refused: {error}"
        if refusal != self._refusal:
            log.warning("%s", refusal)
        self._refusal = refusal

    def _change_nonce(self) -> None:
        """Choose and report a new nonce. If a state that was refused is still desired, it comes again."""
        self._refusal = ""
        self._report_requested = True
        self._nonce = secrets.token_bytes(protocol.NONCE_BYTES)
        # After a whole number of intervals, the new nonce costs no report of its own.
        life_s = math.ceil(NONCE_LIFE_S / self._idle_interval_s) * self._idle_interval_s
        self._nonce_expires_at_s = self._clock.monotonic_s() + life_s

    def _report_if_due(self, now_s: float) -> None:
        if now_s >= self._nonce_expires_at_s:
            self._change_nonce()
        problem = clip_text(self._refusal or self._reconciler.problem)
        # Counters change all the time, so they wait for the interval.
        essentials = [problem] + [
            (item.name, item.revision, item.state, item.version, item.reason, item.strikes)
            for item in self._deployments
        ]
        in_progress = any(item.state in (protocol.DOWNLOADING, protocol.TRIAL) for item in self._deployments)
        interval_s = PROGRESS_INTERVAL_S if in_progress else self._idle_interval_s
        if self._stored_certificate_id is None:
            interval_s = min(interval_s, max(REPEAT_MIN_S, self._reported_at_s - self._subscribed_at_s))
        self._report_requested |= essentials != self._reported or now_s >= self._reported_at_s + interval_s
        if self._report_requested and now_s >= self._reported_at_s + REPORT_GAP_S:
            self._report_requested = False
            self._reported = essentials
            self._reported_at_s = now_s
            self._last_report = self._build_report(problem)
            self.link.send(self._last_report)

    def _build_report(self, problem: str) -> Report:
        certificate = self._read_certificate()
        certificate_id = protocol.identify_certificate(certificate)
        # An agent that can be upgraded asks for its state at each start. The answer is part of its trial, and brings
        # back an upgrade that the launcher has discarded.
        asks_for_state = self._upgrader is not None and not self._controller_answered
        short_report = Report(
            nonce=self._nonce,
            state_id="" if asks_for_state else self._reconciler.state.id,
            deployments=self._deployments,
            problem=problem,
            certificate_id=certificate_id,
        )
        origins = self._reconciler.describe_origins()
        if self._upgrader is not None:
            origins |= self._upgrader.describe_origins()
        if origins != self._reported_origins:
            self._reported_origins = origins
            self._stored_certificate_id = None
        if certificate_id == self._stored_certificate_id:
            return short_report
        return msgspec.structs.replace(
            short_report,
            certificate=certificate,
            platform=self._platform,
            send_interval_s=self._send_interval_s,
            origins=origins,
            accepts_upgrades=self._upgrader is not None,
        )

    def _read_certificate(self) -> str:
        try:
            return (self._identity / CERTIFICATE).read_text("ascii", "replace")
        except OSError as error:
            log.warning("cannot read the certificate in %s: %s", self._identity, error.strerror)
            return ""

    @property
    def has_trial(self) -> bool:
        """Whether a revision is on trial."""
        return any(item.state == protocol.TRIAL for item in self._deployments)

    @property
    def can_restart(self) -> bool:
        """False if a restart would count against a trial, or undo a removal or rollback that is not saved."""
        return not (self.has_trial or self._reconciler.has_unsaved_withdrawal)

    @property
    def fallback(self) -> str:
        """What the device does about damaged files of deployments, or ""."""
        if lost := self._reconciler.list_lost_deployments():
            return f"damaged deployments wait for a download: {', '.join(lost)}; check the disk"

        is_recent = self._clock.monotonic_s() < self._first_connected_s + FALLBACK_REPORTED_S
        return self._reconciler.state_fallback if is_recent or not self._reconciler.state.id else ""

    @property
    def problem(self) -> str:
        """Why deployments do not reach this device, or ""."""
        certificate_problem = "" if self._renewer is None else self._renewer.problem
        return self.link.problem or self._refusal or self._reconciler.problem or certificate_problem

    def get_status_fields(self) -> DeploymentsEntry:
        """Return the entry `deployments` of the agent's status file."""
        return {
            "problem": self.problem,
            "state_id": self._reconciler.state.id,
            "controller_answered": self._controller_answered,
            "deployments": [
                {
                    "name": item.name,
                    "revision": item.revision,
                    "state": item.state,
                    "current_revision": item.current_revision,
                    "version": item.version,
                    "reason": item.reason,
                }
                for item in self._deployments
            ],
        }
