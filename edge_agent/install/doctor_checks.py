"""`edgewater agent doctor`, the deciding half: from evidence to lines that say what is wrong and what fixes it.

**Bounds**: one line for each subject, and for each broker.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from edgewater.text.doctor_findings import Finding

__all__ = ["BrokerEvidence", "Evidence", "judge"]

CLOCK_OFF_S = 5.0
"""More than that, and rows stand visibly at the wrong time."""
CLOCK_WRONG_S = 3600.0
EXPIRES_SOON_DAYS = 14.0
SPOOL_FULL = 0.8
DISK_LEFT_BYTES = 64 * 1024 * 1024
DISK_LOW_BYTES = 512 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerEvidence:
    """What became of the steps to one broker; each is empty when it worked, and those behind a failed one were not
    tried (None). `tls_days` is how long the broker's certificate is still valid."""

    name: str
    host: str
    port: int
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
    """Whether a bridge answered a hello; None: not asked, since the agent runs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """What was found on this device."""

    device: str
    systemctl: str
    unit: str
    settings: str
    spool: str
    time_s: float
    program_time_s: float
    """When the program was put here: the clock cannot be before that."""
    bridge_time_s: float | None = None
    synchronized: bool | None = None
    disk_free_bytes: int = 0
    disk_problem: str = ""
    identity: str = ""
    identity_days: float | None = None
    identity_problem: str = ""
    rights: tuple[str, ...] = ()
    """`path: what is wrong`."""
    owner: str = ""
    brokers: tuple[BrokerEvidence, ...] = ()
    running: bool = False
    running_answered: bool = False
    running_problem: str = ""
    service_state: str = ""
    """Of systemd; empty where it does not run."""
    restarts: int = 0
    trial: str = ""
    spool_problem: str = ""
    spool_bytes: int = 0
    spool_bytes_max: int = 1
    waiting_batches: int = 0
    waiting_rows: int = 0
    oldest_s: float | None = None
    skipped: tuple[str, ...] = field(default=())


def judge(found: Evidence) -> Iterator[Finding]:
    """All lines, in the order in which the causes lie: what is first wrong is to be fixed first."""
    yield _clock(found)
    yield _disk(found)
    yield _rights(found)
    for broker in found.brokers:
        yield from _broker(found, broker)
    if found.identity:
        yield _identity(found)
    yield _agent(found)
    yield _bridge(found)
    yield _spool(found)


def _clock(found: Evidence) -> Finding:
    fix = "sudo timedatectl set-ntp true"
    if found.bridge_time_s is not None:
        off_s = found.time_s - found.bridge_time_s
        text = f"{abs(off_s):.1f} s {'ahead of' if off_s > 0 else 'behind'} the bridge's"
        if abs(off_s) <= CLOCK_OFF_S:
            return Finding("clock", "ok", text)
        return Finding("clock", "fail" if abs(off_s) >= CLOCK_WRONG_S else "warn", text, fix)
    if found.time_s < found.program_time_s:
        behind_h = (found.program_time_s - found.time_s) / 3600
        return Finding("clock", "fail", f"{behind_h:.1f} h before the program was installed", fix)
    if found.synchronized is False:
        return Finding("clock", "warn", "not synchronized with a time server", fix)
    return Finding("clock", "ok", "synchronized" if found.synchronized else "plausible; no bridge to compare it with")


def _disk(found: Evidence) -> Finding:
    free = f"{found.disk_free_bytes / 1e6:,.0f} MB free where the spool {found.spool} lies"
    if found.disk_problem:
        return Finding("disk", "fail", found.disk_problem, f"dmesg | tail; mount | grep ' {found.spool}\\| / '")
    if found.disk_free_bytes < DISK_LEFT_BYTES:
        return Finding("disk", "fail", free, "sudo journalctl --vacuum-size=50M; sudo apt-get clean")
    if found.disk_free_bytes < max(DISK_LOW_BYTES, found.spool_bytes_max - found.spool_bytes):
        room = f"{(found.spool_bytes_max - found.spool_bytes) / 1e6:,.0f} MB"
        return Finding(
            "disk",
            "warn",
            f"{free}; the spool may grow by {room}",
            f"sudoedit {found.settings}   # a lower spool_bytes_max",
        )
    return Finding("disk", "ok", free)


def _rights(found: Evidence) -> Finding:
    if not found.rights:
        return Finding("rights", "ok", f"folders and files are {found.owner}'s alone")
    return Finding(
        "rights", "fail", "; ".join(found.rights), "edgewater agent install   # again, with the same options"
    )


def _broker(found: Evidence, broker: BrokerEvidence) -> Iterator[Finding]:
    if broker.resolving:
        fix = f"getent hosts {broker.host}; cat /etc/resolv.conf   # or write an address into {found.settings}"
        yield Finding("name", "fail", f"{broker.host}: {broker.resolving}", fix)
        return
    yield Finding("name", "ok", f"{broker.host} is {', '.join(broker.addresses[:4])}")
    if broker.connecting:
        fix = f"ping -c 3 {broker.host}; ip route   # then: does the broker run, does a firewall let port {broker.port}"
        yield Finding("network", "fail", f"{broker.host}:{broker.port}: {broker.connecting}", fix)
        return
    yield Finding("network", "ok", f"{broker.host}:{broker.port} answers in {broker.connect_ms:.0f} ms")
    if broker.tls:
        yield _tls(broker)
    if broker.session:
        fix = f"sudoedit {found.settings}   # the setting mqtt, or the broker's list of users and rights"
        yield Finding("broker", "fail", f"{broker.name}: {broker.session}", fix)
    elif broker.session is not None:
        yield Finding("broker", "ok", f"{broker.name} takes this device and its subscription")


def _tls(broker: BrokerEvidence) -> Finding:
    see = f"openssl s_client -connect {broker.host}:{broker.port} -servername {broker.host} </dev/null"
    if broker.handshake:
        return Finding("TLS", "fail", f"{broker.name}: {broker.handshake}", see)
    text = f"{broker.tls_version}, the broker's certificate is trusted"
    if broker.tls_days is not None:
        text += f" for {broker.tls_days:.0f} days more"
        if broker.tls_days < EXPIRES_SOON_DAYS:
            return Finding("TLS", "warn", text, f"{see}   # renew it at the broker")
    return Finding("TLS", "ok", text)


def _identity(found: Evidence) -> Finding:
    fix = f"sudo edgewater agent enroll TOKEN --identity {found.identity}   # TOKEN: edgewater enroll {found.device}"
    if found.identity_problem:
        return Finding("identity", "fail", found.identity_problem, fix)
    days = found.identity_days
    text = f"{found.identity}, valid for {days:.0f} days more" if days is not None else found.identity
    if days is not None and days < EXPIRES_SOON_DAYS:
        return Finding("identity", "fail" if days < 0 else "warn", text, fix)
    return Finding("identity", "ok", text)


def _agent(found: Evidence) -> Finding:
    journal = f"{found.systemctl.replace('systemctl', 'journalctl')} -u {found.unit} -n 50"
    trial = f"; {found.trial}" if found.trial else ""
    if not found.running:
        state = found.service_state or "no process has the spool open"
        start = f"{found.systemctl} restart {found.unit}; {journal}"
        return Finding("agent", "fail", f"it does not run ({state}){trial}", start)
    if found.running_problem:
        return Finding("agent", "warn", f"it runs, and says: {found.running_problem}{trial}", journal)
    again = f", started again {found.restarts} times" if found.restarts else ""
    return Finding("agent", "ok", f"it runs{again}{trial}")


def _bridge(found: Evidence) -> Finding:
    fix = "edgewater status   # where the bridge runs: is it there, and connected to the same broker"
    if found.running_answered:
        return Finding("bridge", "ok", "the running agent has its acknowledgements")
    answers = [broker.answered for broker in found.brokers if broker.answered is not None]
    if any(answers):
        return Finding("bridge", "ok", "it answers with acknowledgements")
    if answers or found.running:
        return Finding(
            "bridge",
            "fail",
            "the broker is there, but no bridge answers"
            if answers
            else "the running agent has no answer of a bridge yet",
            fix,
        )
    return Finding("bridge", "warn", "not asked: no broker was reached", "fix the lines above first")


def _spool(found: Evidence) -> Finding:
    show = f"edgewater agent spool --dir {found.spool}"
    if found.spool_problem:
        return Finding("spool", "fail", found.spool_problem, show)
    waits = f"{found.waiting_batches:,} batches with {found.waiting_rows:,} rows wait"
    if found.waiting_batches and found.oldest_s is not None:
        waits += f", the oldest for {max(0.0, found.oldest_s):,.0f} s"
    share = found.spool_bytes / found.spool_bytes_max
    waits += f"; {share:.0%} full"
    if found.skipped:
        return Finding("spool", "warn", f"{waits}; lost: {'; '.join(found.skipped)}", show)
    if share >= SPOOL_FULL:
        return Finding(
            "spool",
            "fail" if share >= 1 else "warn",
            waits,
            f"sudoedit {found.settings}   # a higher spool_bytes_max, once the lines above are ok",
        )
    return Finding("spool", "ok", waits)
