"""Grade a deployment's security evidence against the OWASP IoT Top 10 (2018).

Each finding has a grade, its evidence and a fix. A category gets the grade of its worst finding, and is `not checked`
only if it has no other findings.

    ok           It was checked and no problem was found.
    weak         An attacker who already has access (a local user, or a thief of the device) can exploit it.
    failed       Another machine can get in, read or write without a login, another local user can read a key or a
                 password or change a file that is in use, or a certificate or a component is unusable or unsupported.
    not checked  The finding says why.

Loopback is a trust boundary, so a port that only this machine reaches does not fail for lack of a login.
"""

from collections.abc import Callable, Iterable, Iterator

from edgewater.install_advice import advise_install
from edgewater.protocol.fixed_phrases import LANDLOCK_DISABLED, LANDLOCK_FILTERED
from edgewater.text.doctor_findings import Finding
from edgewater.text.plurals import count_of

from .evidence import ConsoleEvidence, SecurityEvidence, ServerPort

OK = "ok"
WEAK = "weak"
FAILED = "failed"
UNCHECKED = "not checked"
_GRADES_BY_SEVERITY = (UNCHECKED, OK, WEAK, FAILED)
DAYS_LEFT_MIN = 14

CATEGORIES = (
    "weak passwords",
    "insecure network services",
    "insecure interfaces",
    "lack of secure update",
    "outdated components",
    "insufficient privacy protection",
    "insecure data transfer and storage",
    "lack of device management",
    "insecure default settings",
    "lack of physical hardening",
)
"""The categories in OWASP's order. See https://owasp.org/www-project-internet-of-things/."""


def worst_grade(findings: Iterable[Finding]) -> str:
    return max((finding.status for finding in findings), key=_GRADES_BY_SEVERITY.index, default=UNCHECKED)


def grade_deployment(evidence: SecurityEvidence) -> list[Finding]:
    """Return all findings, ordered by category. Each category has at least one."""
    checks: tuple[Callable[[SecurityEvidence], Iterator[tuple[str, str, str]]], ...] = (
        _grade_passwords,
        _grade_network_services,
        _grade_interfaces,
        _grade_updates,
        _grade_components,
        _grade_privacy,
        _grade_transfer_and_storage,
        _grade_device_management,
        _grade_default_settings,
        _grade_physical_hardening,
    )
    return [
        Finding(name, *result) for name, check in zip(CATEGORIES, checks, strict=True) for result in check(evidence)
    ]


def _describe_port(port: ServerPort) -> str:
    return f"{port.part} at {port.address}"


_FIX_ADD_CERTIFICATE = (
    'give it a certificate: `edgewater ca issue service:ROLE --out DIR`, then identity = "DIR" in its section'
)
_FIX_ENROLL = "`edgewater agent enroll TOKEN` makes it, with a token of `edgewater enroll NAME`"
_FIX_USE_LOOPBACK = "make it listen on 127.0.0.1, or "
_FIX_FUNCTIONS_OVER_HTTP = 'http_host = "127.0.0.1" in [agent], behind a proxy that authenticates callers'
_FIX_PLAIN_TEXT = {
    "agent": _FIX_FUNCTIONS_OVER_HTTP,
    "mapping": "in [mapping], set http_certificate_dir, or http_trusted_proxies behind a proxy that has TLS",
}
"""The advice for services that do not take a port's certificate from `identity`."""


def _grade_passwords(evidence: SecurityEvidence) -> Iterator[tuple[str, str, str]]:
    tested_ports = [port for port in evidence.ports if port.admits is not None]
    for port in tested_ports:
        if port.admits and port.elsewhere:
            yield (
                FAILED,
                f"{_describe_port(port)} serves clients without certificate, name and password",
                _FIX_ADD_CERTIFICATE,
            )
        elif port.admits:
            yield OK, f"{_describe_port(port)} needs no authentication, and only this machine reaches it", ""
        else:
            yield OK, f"{_describe_port(port)} refuses a client without certificate, name and password", ""
    for process in evidence.processes:
        if process.password_shown:
            yield (
                WEAK,
                f"the command line of {process.part} shows a password or token to every user of this machine",
                "write it into a settings file of mode 0600 and give that with --config",
            )
    for file in evidence.secrets_shown:
        yield FAILED, f"{file} holds a password and every user can read it", f"chmod 600 {file}"
    if not tested_ports:
        yield UNCHECKED, "no broker and no log answered", "name a broker: --mqtt URL"


def _grade_network_services(evidence: SecurityEvidence) -> Iterator[tuple[str, str, str]]:
    for port in evidence.ports:
        if not port.elsewhere:
            yield OK, f"{_describe_port(port)}: only this machine reaches it", ""
        elif port.tls is None:
            yield UNCHECKED, f"{_describe_port(port)} {port.words or 'did not answer'}", ""
        elif port.tls:
            yield OK, f"{_describe_port(port)}: other machines reach it, with TLS only", ""
        elif port.proxies:
            yield (
                WEAK,
                f"{_describe_port(port)} serves only its proxies ({port.proxies}), whose traffic to it is plain text",
                "run the proxy on this machine and listen on 127.0.0.1, or keep others out of the network between them",
            )
        else:
            yield (
                FAILED,
                f"{_describe_port(port)}: other machines reach it, in plain text",
                _FIX_PLAIN_TEXT.get(port.service, _FIX_USE_LOOPBACK + _FIX_ADD_CERTIFICATE),
            )
    if not evidence.ports:
        yield UNCHECKED, "nothing listens, and no broker is named", "name a broker: --mqtt URL"


def _grade_interfaces(evidence: SecurityEvidence) -> Iterator[tuple[str, str, str]]:
    rules = "use its generated rules: `edgewater mqtt acl`"
    for port in evidence.ports:
        if port.kind == "http" and port.elsewhere:
            yield (
                FAILED,
                f"{_describe_port(port)}: whoever reaches it may call functions; they have no authentication",
                _FIX_FUNCTIONS_OVER_HTTP,
            )
        elif port.overhears:
            yield (
                FAILED if port.elsewhere else WEAK,
                f"{_describe_port(port)}: a client without a name reads all messages (#) and publishes anything",
                rules if port.elsewhere else f"let only trusted users log in to this machine; for Mosquitto, {rules}",
            )
        elif port.overhears is False or port.admits is False:
            yield OK, f"{_describe_port(port)}: {port.words or 'a client without a name gets nothing'}", ""
    for identity in evidence.identities:
        if identity.overhears:
            yield FAILED, f"whoever has {identity.path} reads messages of all devices (#)", rules
        elif identity.overhears is False:
            yield OK, f"whoever has {identity.path} does not get messages of others", ""
    if not any(port.kind in ("http", "mqtt") for port in evidence.ports):
        yield UNCHECKED, "no broker and no function over HTTP was found", "name a broker: --mqtt URL"
    for console in evidence.consoles:
        yield from _grade_sql_confinement(console)


def _advise_on_landlock(problem: str) -> str:
    if problem == LANDLOCK_DISABLED:
        return "add landlock to the kernel's lsm= list"
    if problem == LANDLOCK_FILTERED:
        return "allow the three landlock_* system calls"
    return (
        "give console accounts only to people you trust, or use Linux 5.13 or newer that is built with Landlock "
        "(Raspberry Pi kernels are not), and a container runtime that allows it"
    )


def _grade_sql_confinement(console: ConsoleEvidence) -> Iterator[tuple[str, str, str]]:
    if console.landlock_problem is None:
        yield WEAK, "the console does not report whether its queries are confined", "restart it"
        return

    if console.landlock_problem:
        yield (
            WEAK,
            f"only checks of the SQL keep the console's queries from writing files: {console.landlock_problem}",
            _advise_on_landlock(console.landlock_problem),
        )
    else:
        yield OK, "Landlock keeps the SQL of the console's users from changing files on this machine", ""

    if "://" in console.lake:
        yield (
            UNCHECKED,
            f"Landlock does not apply to {console.lake}: queries read it with the console's keys, which may also write",
            "turn on versioning for the bucket, so that an overwritten file can be restored",
        )


def _grade_updates(evidence: SecurityEvidence) -> Iterator[tuple[str, str, str]]:
    for path in evidence.writable:
        yield FAILED, f"every user of this machine can change {path}, which is in use here", f"chmod o-w {path}"

    deploying = [process.part for process in evidence.processes if process.handles_deployments]
    if deploying:
        yield OK, f"deployments are signed, and a device runs one only after checking that: {', '.join(deploying)}", ""
    with_files = [process.part for process in evidence.processes if process.function_files]
    if with_files:
        yield (
            UNCHECKED,
            f"how the function files of {', '.join(with_files)} got here: unlike deployments, files are not signed",
            "copy them over a channel that you trust, or send them with `edgewater deploy`",
        )
    if not deploying and not with_files:
        yield UNCHECKED, "nothing here sends deployments or runs functions", ""


def _grade_components(evidence: SecurityEvidence) -> Iterator[tuple[str, str, str]]:
    for package in evidence.outside:
        yield FAILED, f"installed: {package}", advise_install("all")
    if not evidence.outside:
        yield OK, "installed packages are within the bounds of this release", ""
    if not evidence.python_ends:
        yield UNCHECKED, f"how long Python {evidence.python} gets fixes is not known to this release", ""
    elif evidence.today > evidence.python_ends:
        yield FAILED, f"Python {evidence.python} has had no security fixes since {evidence.python_ends}", "upgrade it"
    else:
        yield OK, f"Python {evidence.python} gets security fixes until {evidence.python_ends}", ""
    yield (
        UNCHECKED,
        "known vulnerabilities of the packages: this needs an online service",
        (f"pipx run pip-audit --path {evidence.packages}"),
    )


def _grade_privacy(evidence: SecurityEvidence) -> Iterator[tuple[str, str, str]]:
    for folder in evidence.folders:
        if folder.others:
            yield (
                WEAK,
                f"every user of this machine can read the {folder.what} in {folder.path}",
                (f"chmod o-rwx {folder.path}"),
            )
        else:
            yield OK, f"only its owner and group can read the {folder.what} in {folder.path}", ""
    if evidence.retention_unmatched:
        tables = ", ".join(evidence.retention_unmatched)
        yield WEAK, f"retention has no effect for: {tables}", "correct it as `edgewater status` suggests"
    elif evidence.retention:
        yield OK, f"the lake deletes old rows: {evidence.retention}", ""
    if not evidence.folders and not evidence.retention:
        yield UNCHECKED, "no rows are kept here", ""


def _grade_transfer_and_storage(evidence: SecurityEvidence) -> Iterator[tuple[str, str, str]]:
    for process in evidence.processes:
        for url in process.plain_urls:
            yield FAILED, f"{process.part} sends to {url} in plain text", "use mqtts:// and a client certificate"
    if evidence.processes and not any(process.plain_urls for process in evidence.processes):
        count = len(evidence.processes)
        yield (
            OK,
            f"none of {count_of(count, 'process', 'processes')} is set to send MQTT to other machines in plain text",
            "",
        )
    for identity in evidence.identities:
        key = f"{identity.path}/key.pem"
        if identity.key_mode is None:
            yield (
                FAILED,
                f"{key} does not exist or cannot be read",
                _FIX_ENROLL,
            )
        elif identity.key_mode & 0o077:
            yield FAILED, f"{key} has mode {identity.key_mode:04o}: others can read it", f"chmod 600 {key}"
        else:
            yield OK, f"{key} has mode {identity.key_mode:04o}", ""
        yield _grade_certificate_expiry(identity.path, identity.days_left)
    if not evidence.processes and not evidence.identities:
        yield UNCHECKED, "nothing runs here, and no client certificate is named", "name one: --identity DIR"


def _grade_certificate_expiry(path: str, days_left: float | None) -> tuple[str, str, str]:
    fix = f"edgewater agent renew --identity {path}; once it has expired, with a new token from `edgewater enroll NAME`"
    if days_left is None:
        return FAILED, f"the certificate in {path} cannot be read", fix
    if days_left < 0:
        return FAILED, f"the certificate in {path} expired {count_of(round(-days_left), 'day')} ago", fix
    if days_left < DAYS_LEFT_MIN:
        return WEAK, f"the certificate in {path} expires in {count_of(round(days_left), 'day')}", fix
    return OK, f"the certificate in {path} is valid for another {days_left:.0f} days", ""


def _grade_device_management(evidence: SecurityEvidence) -> Iterator[tuple[str, str, str]]:
    if evidence.devices_known is None:
        yield UNCHECKED, "no bridge runs here that knows the devices", ""
    elif evidence.devices_silent:
        names = ", ".join(evidence.devices_silent[:5]) + (" ..." if len(evidence.devices_silent) > 5 else "")
        known = count_of(evidence.devices_known, "device")
        yield (
            WEAK,
            f"{len(evidence.devices_silent):,} of {known} not seen for a day: {names}",
            "find them; one that is gone for good: `edgewater ca revoke NAME`",
        )
    else:
        devices = count_of(evidence.devices_known, "device")
        yield OK, f"{devices} known, all seen within a day; `edgewater status` lists them", ""
    is_local = bool(evidence.ports) and not any(port.elsewhere for port in evidence.ports)
    if not evidence.identities and is_local:
        yield UNCHECKED, "certificates: no other machine can connect; `up --host 0.0.0.0` issues them to devices", ""
    elif not evidence.identities:
        yield (
            WEAK,
            "no client certificate is known here: without certificates, a stolen device cannot be revoked",
            "create a CA with `edgewater ca init`; if there is one, give --identity DIR",
        )
    for identity in evidence.identities:
        if identity.broker_refusal:
            problem, _, remedy = identity.broker_refusal.partition("; ")
            yield FAILED, f"{identity.path} refuses the broker: {problem}", remedy
        if not identity.revocations:
            yield (
                WEAK,
                f"{identity.path} has no revoked.pem: its holder accepts revoked devices and servers",
                f"edgewater agent renew --identity {identity.path}",
            )
        else:
            yield OK, f"{identity.path} has a list of revoked certificates", ""


def _grade_default_settings(evidence: SecurityEvidence) -> Iterator[tuple[str, str, str]]:
    fix = "run them as a user of their own, under systemd: `edgewater agent install`, or User= and NoNewPrivileges=yes"
    root = [service.part for service in evidence.processes if service.root]
    unconfined = [service.part for service in evidence.processes if not service.root and not service.restrained]
    confined = [service.part for service in evidence.processes if not service.root and service.restrained]
    if root:
        yield WEAK, f"as root: {', '.join(root)}", fix
    if unconfined:
        yield WEAK, f"may gain privileges and use every system call: {', '.join(unconfined)}", fix
    if confined:
        yield OK, f"as a user, without new privileges, with a filter of system calls: {', '.join(confined)}", ""
    for process in evidence.processes:
        if process.function_files:
            yield (
                WEAK,
                f"functions of {process.part} run with its rights: one can read its key and its spool",
                "run only functions that you trust with them: they are isolated against faults, not against malice",
            )
    if not evidence.processes:
        yield UNCHECKED, "nothing runs here", ""


def _grade_physical_hardening(evidence: SecurityEvidence) -> Iterator[tuple[str, str, str]]:
    for folder in evidence.folders:
        if folder.encrypted:
            yield OK, f"the disk of {folder.path} is encrypted", ""
        elif folder.encrypted is None:
            yield UNCHECKED, f"the system does not report which device holds {folder.path}", ""
        else:
            yield WEAK, f"anyone with the disk of {folder.path} can read the {folder.what}", "encrypt it (cryptsetup)"
    yield UNCHECKED, "debug ports, boot order and the case: software cannot check these", ""
