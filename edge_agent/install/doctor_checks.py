"""Turn the evidence that `doctor_probes.py` collects into the findings of `edgewater agent doctor`.

Each finding says what is wrong and how to fix it. There is one per subject, and one per connection stage of each
broker.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from edgewater.text.doctor_findings import Finding
from edgewater.text.plurals import count_of

from .doctor_functions import FunctionEvidence, check_functions

CLOCK_SKEW_WARN_S = 5.0
"""With more skew than this, rows have visibly wrong timestamps."""
CLOCK_SKEW_FAIL_S = 3600.0
EXPIRES_SOON_DAYS = 14.0
SPOOL_WARN_FRACTION = 0.8
DISK_FREE_FAIL_BYTES = 64 * 1024 * 1024
DISK_FREE_WARN_BYTES = 512 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerEvidence:
    """The result of each stage of connecting to one broker.

    `resolving`, `connecting`, `handshake` and `session` hold an error message, "" on success, or None if the stage was
    not attempted. `tls_days` is the remaining validity of the broker's certificate.
    """

    name: str
    host: str
    port: int
    proxy_host: str = ""
    """The host of the HTTP proxy, if there is one. `addresses` and `resolving` are then about this name."""
    addresses: tuple[str, ...] = ()
    resolving: str | None = None
    connecting: str | None = None
    connect_ms: float = 0.0
    tls: bool = False
    handshake: str | None = None
    tls_version: str = ""
    tls_days: float | None = None
    session: str | None = None
    answered: bool | None = None
    """Whether a bridge answered a hello message. None means that none was sent, for example because the agent runs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentEvidence:
    """What would keep deployments from a device that accepts them. Each problem is a message or ""."""

    has_identity: bool = True
    openssl_problem: str = ""
    trust_problem: str = ""
    """Why openssl rejects the device's own certificate, as it would then reject the controller's."""
    refusing_brokers: tuple[str, ...] = ()
    agent_problem: str = ""
    agent_accepts: bool | None = None
    """Whether the running agent accepts deployments, or None if none runs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceEvidence:
    """The facts collected on this device."""

    device: str
    systemctl: str
    unit: str
    settings: str
    spool: str
    time_s: float
    program_time_s: float
    """When the program was installed. A correct clock cannot be earlier than this."""
    bridge_time_s: float | None = None
    corrected_time_s: float | None = None
    """The time that rows get instead of `time_s`, while the agent corrects them by the server's clock."""
    synchronized: bool | None = None
    disk_free_bytes: int = 0
    disk_problem: str = ""
    identity: str = ""
    identity_days: float | None = None
    identity_problem: str = ""
    rights: tuple[str, ...] = ()
    """Permission problems, each in the form `path: problem`."""
    owner: str = ""
    unsafe_command: str = ""
    """The path of the `edgewater` command if it imports from the current folder, as those before 0.5 do."""
    brokers: tuple[BrokerEvidence, ...] = ()
    running: bool = False
    running_answered: bool = False
    running_problem: str = ""
    fallbacks: tuple[str, ...] = ()
    """The problems of its disk and files that the agent runs in spite of, worst first."""
    service_state: str = ""
    """The unit's systemd state, or "" if systemd is not running."""
    restarts: int = 0
    trial: str = ""
    spool_problem: str = ""
    spool_bytes: int = 0
    spool_bytes_max: int = 1
    waiting_batches: int = 0
    waiting_rows: int = 0
    oldest_s: float | None = None
    skipped: tuple[str, ...] = field(default=())
    deployments: DeploymentEvidence | None = None
    """None if the device does not accept deployments."""
    python: Finding | None = None
    memory: Finding | None = None
    timer: Finding | None = None
    """The state of a device that runs on a timer, and so has no running agent."""
    functions: FunctionEvidence = field(default_factory=FunctionEvidence)

    @property
    def journal(self) -> str:
        """The command that prints the agent's log."""
        return f"{self.systemctl.replace('systemctl', 'journalctl')} -u {self.unit}"


def evaluate_device(evidence: DeviceEvidence) -> Iterator[Finding]:
    """Yield all findings, with causes before their effects, so that the first failure is the one to fix first."""
    yield _check_clock(evidence)
    yield _check_disk(evidence)
    yield from filter(None, (evidence.memory, evidence.python))
    yield _check_permissions(evidence)
    if evidence.unsafe_command:
        yield _describe_unsafe_command(evidence)
    for broker in evidence.brokers:
        yield from _check_broker(evidence, broker)
    if evidence.identity:
        yield _check_certificate(evidence)
    yield from check_functions(evidence.functions, evidence.journal)
    yield evidence.timer or _check_agent(evidence)
    for fallback in evidence.fallbacks:
        yield Finding("fallback", "warn", fallback, f"{evidence.journal} -n 50")
    yield _check_bridge(evidence)
    yield _check_spool(evidence)
    if evidence.deployments is not None:
        yield from _check_deployments(evidence, evidence.deployments)


def _check_clock(evidence: DeviceEvidence) -> Finding:
    fix = "sudo timedatectl set-ntp true"
    if _has_corrected_times(evidence):
        return Finding("clock", "warn", "not set, but the agent corrects the rows' times by the server's clock", fix)

    if evidence.bridge_time_s is not None:
        skew_s = evidence.time_s - evidence.bridge_time_s
        text = f"{abs(skew_s):.1f} s {'ahead of' if skew_s > 0 else 'behind'} the bridge's"
        if abs(skew_s) <= CLOCK_SKEW_WARN_S:
            return Finding("clock", "ok", text)
        return Finding("clock", "fail" if abs(skew_s) >= CLOCK_SKEW_FAIL_S else "warn", text, fix)
    if evidence.time_s < evidence.program_time_s:
        behind_h = (evidence.program_time_s - evidence.time_s) / 3600
        return Finding("clock", "fail", f"{behind_h:.1f} h before the program was installed", fix)
    if evidence.synchronized is False:
        return Finding("clock", "warn", "not synchronized with a time server", fix)
    return Finding(
        "clock", "ok", "synchronized" if evidence.synchronized else "plausible; no bridge to compare it with"
    )


def _has_corrected_times(evidence: DeviceEvidence) -> bool:
    """Return True if the agent corrects the rows' times, and no bridge contradicts the result."""
    if evidence.corrected_time_s is None:
        return False
    return evidence.bridge_time_s is None or abs(evidence.corrected_time_s - evidence.bridge_time_s) < CLOCK_SKEW_FAIL_S


def _check_disk(evidence: DeviceEvidence) -> Finding:
    free = f"{evidence.disk_free_bytes / 1e6:,.0f} MB free on the disk of the spool {evidence.spool}"
    if evidence.disk_problem:
        return Finding("disk", "fail", evidence.disk_problem, f"dmesg | tail; mount | grep ' {evidence.spool}\\| / '")
    if evidence.disk_free_bytes < DISK_FREE_FAIL_BYTES:
        return Finding("disk", "fail", free, "sudo journalctl --vacuum-size=50M; sudo apt-get clean")
    if evidence.disk_free_bytes < max(DISK_FREE_WARN_BYTES, evidence.spool_bytes_max - evidence.spool_bytes):
        spool_headroom = f"{(evidence.spool_bytes_max - evidence.spool_bytes) / 1e6:,.0f} MB"
        return Finding(
            "disk",
            "warn",
            f"{free}; the spool may grow by {spool_headroom}",
            f"sudoedit {evidence.settings}   # a lower spool_bytes_max",
        )
    return Finding("disk", "ok", free)


def _check_permissions(evidence: DeviceEvidence) -> Finding:
    if not evidence.rights:
        return Finding("rights", "ok", f"folders and files belong to {evidence.owner}")
    return Finding(
        "rights", "fail", "; ".join(evidence.rights), "edgewater agent install   # again, with the same options"
    )


def _describe_unsafe_command(evidence: DeviceEvidence) -> Finding:
    text = f"{evidence.unsafe_command} imports modules from the current folder, and runs them with your rights"
    if "--user" in evidence.systemctl:
        return Finding("command", "warn", text, "cd / && edgewater agent install --user")
    return Finding("command", "warn", text, "cd / && sudo edgewater agent install")


def _check_broker(evidence: DeviceEvidence, broker: BrokerEvidence) -> Iterator[Finding]:
    first_hop = broker.proxy_host or broker.host
    if broker.resolving:
        fix = f"getent hosts {first_hop}; cat /etc/resolv.conf   # or write an address into {evidence.settings}"
        yield Finding("name", "fail", f"{first_hop}: {broker.resolving}", fix)
        return
    yield Finding("name", "ok", f"{first_hop} is {', '.join(broker.addresses[:4])}")
    if broker.connecting:
        fix = f"ping -c 3 {broker.host}; ip route   # then check the broker and firewalls for port {broker.port}"
        if broker.proxy_host:
            fix = f"sudoedit {evidence.settings}   # the setting proxy"
        yield Finding("network", "fail", f"{broker.host}:{broker.port}: {broker.connecting}", fix)
        return
    route = f" through the proxy {broker.proxy_host}" if broker.proxy_host else ""
    yield Finding("network", "ok", f"{broker.host}:{broker.port} answers{route} in {broker.connect_ms:.0f} ms")
    if broker.tls:
        yield _check_tls(broker)
    if broker.session:
        fix = f"sudoedit {evidence.settings}   # the setting mqtt, or the broker's users and ACL"
        yield Finding("broker", "fail", f"{broker.name}: {broker.session}", fix)
    elif broker.session is not None:
        yield Finding("broker", "ok", f"{broker.name} accepts this device and its subscription")


def _check_tls(broker: BrokerEvidence) -> Finding:
    command = f"openssl s_client -connect {broker.host}:{broker.port} -servername {broker.host} </dev/null"
    if broker.handshake:
        return Finding("TLS", "fail", f"{broker.name}: {broker.handshake}", command)
    text = f"{broker.tls_version}, the broker's certificate is trusted"
    if broker.tls_days is not None:
        text += f" for another {count_of(round(broker.tls_days), 'day')}"
        if broker.tls_days < EXPIRES_SOON_DAYS:
            return Finding("TLS", "warn", text, f"{command}   # renew it at the broker")
    return Finding("TLS", "ok", text)


def _check_certificate(evidence: DeviceEvidence) -> Finding:
    fix = (
        f"sudo edgewater agent enroll TOKEN --identity {evidence.identity}   "
        f"# TOKEN: edgewater enroll {evidence.device}"
    )
    if evidence.identity_problem:
        return Finding("identity", "fail", evidence.identity_problem, fix)
    days = evidence.identity_days
    text = f"{evidence.identity}, valid for {count_of(round(days), 'day')}" if days is not None else evidence.identity
    if days is not None and days < EXPIRES_SOON_DAYS:
        renew = f"sudo edgewater agent renew --identity {evidence.identity}"
        return Finding("identity", "fail" if days < 0 else "warn", text, renew)
    return Finding("identity", "ok", text)


def _check_agent(evidence: DeviceEvidence) -> Finding:
    journal = f"{evidence.journal} -n 50"
    trial = f"; {evidence.trial}" if evidence.trial else ""
    if not evidence.running:
        state = evidence.service_state or "no process has the spool open"
        start = f"{evidence.systemctl} restart {evidence.unit}; {journal}"
        return Finding("agent", "fail", f"not running ({state}){trial}", start)
    if evidence.running_problem and evidence.running_problem not in evidence.fallbacks:
        return Finding("agent", "warn", f"running, but reports: {evidence.running_problem}{trial}", journal)
    restarts = f", restarted {count_of(evidence.restarts, 'time')}" if evidence.restarts else ""
    return Finding("agent", "ok", f"running{restarts}{trial}")


def _check_bridge(evidence: DeviceEvidence) -> Finding:
    fix = "edgewater status   # on the bridge's machine: check that it runs and uses the same broker"
    if evidence.running_answered:
        return Finding("bridge", "ok", "the running agent receives acknowledgements")
    answers = [broker.answered for broker in evidence.brokers if broker.answered is not None]
    if any(answers):
        return Finding("bridge", "ok", "it answers with acknowledgements")
    if answers or evidence.running:
        return Finding(
            "bridge",
            "fail",
            "the broker is reachable, but no bridge answers"
            if answers
            else "the running agent has had no response from a bridge yet",
            fix,
        )
    return Finding("bridge", "warn", "not checked: no broker was reached", "fix the lines above first")


def _check_spool(evidence: DeviceEvidence) -> Finding:
    command = f"edgewater agent spool --dir {evidence.spool}"
    if evidence.spool_problem:
        return Finding("spool", "fail", evidence.spool_problem, command)
    batches = count_of(evidence.waiting_batches, "batch", "batches")
    backlog = f"{batches} with {count_of(evidence.waiting_rows, 'row')} waiting"
    if evidence.waiting_batches and evidence.oldest_s is not None:
        backlog += f", the oldest for {max(0.0, evidence.oldest_s):,.0f} s"
    share = evidence.spool_bytes / evidence.spool_bytes_max
    backlog += f"; {share:.0%} full"
    if evidence.skipped:
        return Finding("spool", "warn", f"{backlog}; lost: {'; '.join(evidence.skipped)}", command)
    if share >= SPOOL_WARN_FRACTION:
        return Finding(
            "spool",
            "fail" if share >= 1 else "warn",
            backlog,
            f"sudoedit {evidence.settings}   # a higher spool_bytes_max, once the lines above are ok",
        )
    return Finding("spool", "ok", backlog)


def _check_deployments(evidence: DeviceEvidence, deployments: DeploymentEvidence) -> list[Finding]:
    problems = []
    enroll = f"sudo edgewater agent install --join LINE   # LINE: edgewater devices replace {evidence.device}"
    if not deployments.has_identity:
        problems.append(("this device has no certificate, so it cannot check who deploys", enroll))
    if deployments.openssl_problem:
        problems.append((f"they need openssl 1.1.1 or newer: {deployments.openssl_problem}", "apt-get install openssl"))
    if "not yet valid" in deployments.trust_problem or "has expired" in deployments.trust_problem:
        text = f"signatures cannot be checked at the time that this clock shows: {deployments.trust_problem}"
        problems.append((text, "date; sudo timedatectl set-ntp true"))
    elif deployments.trust_problem:
        problems.append((f"this device's certificate is not trusted: {deployments.trust_problem}", enroll))
    for broker in deployments.refusing_brokers:
        fix = "edgewater mqtt acl > ACL_FILE   # on the broker's machine, with the options of last time; then reload it"
        problems.append((f"the rules of {broker} refuse the topics of deployments; they may be too old", fix))
    if deployments.agent_accepts is False:
        restart = f"{evidence.systemctl} restart {evidence.unit}"
        problems.append(("the running agent does not accept them; it was started earlier, or is too old", restart))
    if problems:
        return [Finding("deploy", "fail", text, fix) for text, fix in problems]
    if deployments.agent_problem:
        return [
            Finding("deploy", "warn", deployments.agent_problem, "edgewater status   # on the controller's machine")
        ]
    return [Finding("deploy", "ok", "this device accepts deployments, and can check their signatures")]
