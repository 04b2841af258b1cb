"""Carry out the deployment AGENT_DEPLOYMENT, whose releases are bundles of the agent itself.

    desired -> download and check -> write the request -> exit -> the launcher's trial -> report its verdict

This module only asks. The launcher (`edge_agent/install/launch.py`) chooses the agent that runs and judges it, because
a broken agent can do neither. After a bad trial the previous agent runs as a control, until it has reached the
controller and a bridge again. It then repeats the trial, up to ROUNDS_MAX times, so that an outage of the link or of a
sensor does not count as a bad bundle.

Guarantees: a trial starts only while the agent is connected. It is counted before it starts, so no bundle causes
endless restarts. An agent that has passed is kept until two others have.
"""

from __future__ import annotations

import functools
import logging
import secrets
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from edge_agent.install import launch
from edgewater.errors import EdgewaterError, RejectError
from edgewater.protocol import deployments as protocol
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.deployments import ChunkRequest, DeploymentReport, DesiredDeployment, TrialOptions
from edgewater.protocol.releases import Blob, release_version
from edgewater.system.clock import Clock
from edgewater.system.files.durable_folders import make_folder, sync_folder

from .agent_store import AgentStore
from .device_platform import detect_platform
from .downloads import Downloader, DownloadInterruptedError
from .installer import RETRY_MAX_S, RETRY_MIN_S
from .reconciler import clip_text
from .worker import Worker

ROUNDS_MAX = 3
GRACE_S = 30.0
"""After its window, an agent has this long to pass."""
CONTROL_MAX_S = 120.0
"""Before a trial, the present agent runs for one window or this long, which shows what works."""

log = logging.getLogger("edgewater.deployments")


class Launch(msgspec.Struct, frozen=True):
    """How the launcher has started this agent.

    Attributes:
        folder: The folder of the downloaded agents.
        agent: The downloaded agent that runs, or "" for the installed one.
        trial: The id of the trial that this start belongs to, or "".
        is_fallback: Whether this agent runs in place of one that has passed, but no longer starts.
        wait_s: For this long the installed agent may be on a trial of its own, which a restart would disturb.
    """

    folder: str
    agent: str = ""
    trial: str = ""
    is_fallback: bool = False
    wait_s: float = 0.0


class _Revision(msgspec.Struct, frozen=True):
    number: int = 0
    origins: dict[str, int] = {}


class _Request(msgspec.Struct, frozen=True):
    """The desired agent, as it is stored. The launcher reads only `trial`.

    Attributes:
        revisions: The revision of each agent that has passed, or is about to.
        refusal: Why the bundle cannot be tried at all.
        rounds: The trials that were requested.
    """

    revision: int
    attempt: int
    release: Blob
    options: TrialOptions | None
    revisions: dict[str, _Revision]
    is_installed: bool = False
    refusal: str = ""
    rounds: int = 0
    trial: dict[str, Any] = {}

    @property
    def agent(self) -> str:
        return release_version(self.release.digest)


class AgentUpgrader:
    """The upgrades of one run of the agent. Call all methods from the main thread."""

    def __init__(
        self,
        start: Launch,
        downloader: Downloader,
        worker: Worker,
        clock: Clock,
        get_status: Callable[[], Mapping[str, Any]],
        restart: Callable[[], None],
    ) -> None:
        """`get_status` returns the fields of the agent's status file, and `restart` makes the agent exit cleanly."""
        self.downloader = downloader
        self.worker = worker
        self._start = start
        self._folder = Path(start.folder)
        self._store = AgentStore(self._folder, detect_platform())
        self._clock = clock
        self._get_status = get_status
        self._restart = restart
        self._started_s = clock.monotonic_s()
        self._record = launch.read_record(self._folder)
        self._request = self._saved = self._read_request()
        self._has_lost_agent = start.is_fallback and self._is_newest_passed(self._request)
        """Whether the desired agent has passed, but no longer starts."""
        self._is_restarting = self._is_removed = False
        self._installing: Blob | None = None
        self._error = self._obstacle = ""
        self._retry_at_s = 0.0
        self._retry_delay_s = RETRY_MIN_S

    def _read_request(self) -> _Request | None:
        try:
            return msgspec.json.decode((self._folder / launch.REQUEST).read_bytes(), type=prepare_type(_Request))
        except FileNotFoundError:
            return None
        except (OSError, *DECODE_ERRORS) as error:
            log.warning("the request in %s cannot be read (%s); the controller will repeat it", self._folder, error)
            return None

    def _is_newest_passed(self, request: _Request | None) -> bool:
        return request is not None and request.is_installed and self._record["passed"][:1] == [request.agent]

    @property
    def _is_on_trial(self) -> bool:
        return bool(self._start.trial) and self._record["state"] != "passed"

    def _is_running(self, request: _Request) -> bool:
        return self._is_newest_passed(request) and self._start.agent == request.agent and not self._is_on_trial

    def _find_strike(self, request: _Request) -> str:
        """Return why the request's last trial was bad, or "" if it has had none or it goes on."""
        if not request.trial or self._is_restarting:
            return ""
        if self._record["id"] != request.trial["id"] or not (self._start.trial or self._record["state"] == "failed"):
            return "the launcher could not start its trial; check the disk"
        return str(self._record["reason"])

    def _find_failure(self, request: _Request) -> str:
        """Return why the request is given up, or ""."""
        if self._has_lost_agent:
            return f"it has passed, but then ended {launch.TRIES_MAX} times in a row; an earlier agent runs"
        if request.refusal or self._is_running(request):
            return request.refusal
        strike = self._find_strike(request)
        has_crashed = self._record["id"] == request.trial.get("id") and self._record["has_crashed"]
        return strike if has_crashed or request.rounds >= ROUNDS_MAX else ""

    @property
    def is_settled(self) -> bool:
        """True if `step()` has nothing to do."""
        request = self._request
        return request == self._saved and (
            request is None or self._is_running(request) or bool(self._find_failure(request))
        )

    def accept(self, desired: DesiredDeployment) -> None:
        """Adopt the entry of a verified desired state. A removal returns to the installed agent."""
        old = self._request
        if desired.release is None:
            self._request = None
        elif old and (old.revision, old.attempt, old.release) == (desired.revision, desired.attempt, desired.release):
            return
        else:
            self._request = self._create_request(desired, desired.release)
        self._is_removed = desired.release is None
        self._has_lost_agent = False
        self._error = ""
        self._retry_at_s = 0.0

    def _create_request(self, desired: DesiredDeployment, release: Blob) -> _Request:
        old = self._request
        passed = self._record["passed"]
        agent = release_version(release.digest)
        revisions = {name: revision for name, revision in (old.revisions if old else {}).items() if name in passed}
        revisions[agent] = _Revision(desired.revision, desired.origins)
        if old and old.release == release and old.trial and self._is_on_trial and old.options == desired.trial:
            return replace(old, revision=desired.revision, attempt=desired.attempt, revisions=revisions)
        # After a fallback, the files of the agents that have passed may be damaged.
        is_installed = agent == self._start.agent or (agent in passed and not self._start.is_fallback)
        return _Request(desired.revision, desired.attempt, release, desired.trial, revisions, is_installed)

    def step(self, obstacle: str) -> None:
        """Do what is due. `obstacle` is what the agent must wait for before it restarts, or ""."""
        if self._is_on_trial:
            self._record = launch.read_record(self._folder)
        request = self._request
        if self.worker.busy and (request is None or request.release != self._installing):
            self.downloader.interrupt()
        if self._is_restarting or self._clock.monotonic_s() < self._retry_at_s or not self._save(request):
            return
        if request is None:
            if self._is_removed and (self._start.agent or self._record["passed"]):
                self._exit("the installed agent is to run again")
        elif self._is_on_trial:
            if not request.trial:
                self._exit("the trial of this agent is cancelled")
        elif self.is_settled or self.worker.busy:
            return
        elif not request.is_installed:
            self._install(request)
        else:
            self._obstacle = obstacle
            if not obstacle:
                self._start_trial(request)

    def _save(self, request: _Request | None) -> bool:
        """Make `request` the stored one. Return False if that fails. It is rare and small, so it needs no worker."""
        if request == self._saved:
            return True
        try:
            make_folder(self._folder)
            if request is None:
                (self._folder / launch.REQUEST).unlink(missing_ok=True)
                sync_folder(self._folder)
            else:
                launch.write_json(self._folder / launch.REQUEST, msgspec.to_builtins(request))
        except OSError as error:
            self._retry_later(f"cannot write to {self._folder}: {error.strerror}")
            return False
        self._request = self._saved = request
        self._error = ""
        return True

    def _retry_later(self, error: str) -> None:
        if error != self._error:
            log.warning("cannot upgrade the agent: %s", error)
        self._error = error
        self._retry_at_s = self._clock.monotonic_s() + self._retry_delay_s
        self._retry_delay_s = min(RETRY_MAX_S, 2 * self._retry_delay_s)

    def _install(self, request: _Request) -> None:
        def update_request(**changes: Any) -> None:
            if self._request is not None and self._request.release == request.release:
                self._request = replace(self._request, **changes)

        def on_error(error: EdgewaterError) -> None:
            if isinstance(error, RejectError):
                log.warning("revision %d of the agent is refused: %s", request.revision, error)
                update_request(refusal=clip_text(str(error)))
            elif not isinstance(error, DownloadInterruptedError):
                self._retry_later(str(error))

        self._installing = request.release
        self._store.releases.progress = (0, 0)
        self.downloader.interrupt(False)
        names_to_keep = {self._start.agent, *self._record["passed"]}
        job = functools.partial(self._store.install, request.release, self.downloader, names_to_keep)
        self.worker.start(job, lambda _: update_request(is_installed=True), on_error)

    def _start_trial(self, request: _Request) -> None:
        # Even a rollback is tried, because no agent may stay that cannot reach the controller. It passes at once.
        window_s = 0.0 if request.options is None else request.options.window_s
        trial_s = (request.options or TrialOptions()).window_s + GRACE_S
        control_s = min(trial_s if request.rounds else window_s, CONTROL_MAX_S)
        if self._clock.monotonic_s() - self._started_s < max(control_s, self._start.wait_s):
            return
        status = self._get_status()
        if not (status["connected"] and status["bridge_answered"]):
            self._obstacle = "a bridge"
            return
        functions = launch.summarize_functions(status["functions"])
        if request.options is not None and request.options.allow_silent:
            functions = {name: function | {"must_have_rows": False} for name, function in functions.items()}
        trial = {
            "id": secrets.token_hex(8),
            "new": request.agent,
            "window_s": window_s,
            "trial_s": trial_s,
            "functions": functions,
        }
        if self._save(replace(request, rounds=request.rounds + 1, trial=trial)):
            self._exit(f"revision {request.revision} of the agent is to be tried")

    def _exit(self, reason: str) -> None:
        log.info("%s; exiting, so that the launcher is started again", reason)
        self._is_restarting = True
        self._restart()

    def _find_current_revision(self) -> _Revision:
        """Return the revision of the agent that runs outside of trials. The installed agent has the number 0."""
        agent = next(iter(self._record["passed"]), "") if self._is_on_trial else self._start.agent
        return _Revision() if self._request is None else self._request.revisions.get(agent, _Revision())

    def describe_origins(self) -> dict[str, dict[str, int]]:
        """Return the entry for `Report.origins`, if there is one."""
        origins = self._find_current_revision().origins
        return {protocol.AGENT_DEPLOYMENT: origins} if origins else {}

    def describe(self) -> tuple[DeploymentReport, ...]:
        """Return the entry for the device's report, if there is one."""
        request = self._request
        if request is None and (self._saved is None or not self._error):
            return ()
        request = request or self._saved
        assert request is not None, "a removal that cannot be saved leaves the saved request"
        downloaded, total = self._store.releases.progress if self.worker.busy else (0, 0)
        strike = "" if self._is_running(request) else self._find_strike(request)
        if reason := self._find_failure(request):
            state = protocol.FAILED
        elif self._error and not downloaded:
            state = protocol.BLOCKED
            reason = self._error
        elif self._is_running(request):
            state = protocol.RUNNING
        elif not request.is_installed:
            state = protocol.DOWNLOADING
        else:
            state = protocol.TRIAL
            reason = f"it waits for {self._obstacle}" if self._obstacle else strike
        report = DeploymentReport(
            name=protocol.AGENT_DEPLOYMENT,
            revision=request.revision,
            state=state,
            attempt=request.attempt,
            current_revision=self._find_current_revision().number,
            version=self._start.agent,
            reason=clip_text(reason),
            strikes=request.rounds if strike else 0,
            downloaded_bytes=downloaded,
            total_bytes=total,
        )
        return (report,)


def create_upgrader(
    launch_variable: str,
    send: Callable[[ChunkRequest], None],
    wake: Callable[[], None],
    clock: Clock,
    get_status: Callable[[], Mapping[str, Any]],
    restart: Callable[[], None],
) -> AgentUpgrader:
    """Return an upgrader with a downloader and a worker of its own, so that a bundle delays no function's release."""
    start = msgspec.json.decode(launch_variable, type=prepare_type(Launch))
    return AgentUpgrader(start, Downloader(send, clock), Worker(wake), clock, get_status, restart)
