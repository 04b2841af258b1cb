"""Grades how a deployment is protected against the OWASP IoT top ten (2018), from what the doctor has seen.

Each finding has its evidence, and what fixes it. A category is as good as its worst finding; `not checked` counts only
when nothing else is known of it.

    ok           looked at, and in order
    weak         somebody who is already near (a user of this machine, a thief of the device) gains from it
    failed       somebody on the network, or any user of this machine, gets in, reads or writes now
    not checked  with the reason
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from edgewater.text.doctor_findings import Finding

from .evidence import Evidence, ServerPort

__all__ = ["CATEGORIES", "FAILED", "OK", "UNCHECKED", "WEAK", "grade", "worst"]

OK, WEAK, FAILED, UNCHECKED = "ok", "weak", "failed", "not checked"
_ORDER = (UNCHECKED, OK, WEAK, FAILED)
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
"""Number 1 is the first; https://owasp.org/www-project-internet-of-things/."""


def worst(findings: Iterable[Finding]) -> str:
    """The grade of a category, or of all."""
    return max((one.status for one in findings), key=_ORDER.index, default=UNCHECKED)


def grade(evidence: Evidence) -> list[Finding]:
    """All findings, by category; each category has at least one."""
    judges: tuple[Callable[[Evidence], Iterator[tuple[str, str, str]]], ...] = (
        _passwords,
        _services,
        _interfaces,
        _updates,
        _components,
        _privacy,
        _transfer,
        _management,
        _defaults,
        _physical,
    )
    return [Finding(name, *found) for name, judge in zip(CATEGORIES, judges, strict=True) for found in judge(evidence)]


def _named(port: ServerPort) -> str:
    return f"{port.part} at {port.address}"


_IDENTITY = 'give it a certificate: `edgewater ca issue service:ROLE --out DIR`, then identity = "DIR" in its section'
_ENROLL = "`edgewater agent enroll TOKEN` makes it, with a token of `edgewater enroll NAME`"
_LOOPBACK = "let it listen at 127.0.0.1, or "


def _passwords(evidence: Evidence) -> Iterator[tuple[str, str, str]]:
    asked = [port for port in evidence.ports if port.admits is not None]
    for port in asked:
        if port.admits and port.elsewhere:
            yield FAILED, f"{_named(port)} serves clients without certificate, name and password", _IDENTITY
        elif port.admits:
            yield OK, f"{_named(port)} asks nobody for a name, and only this machine reaches it", ""
        else:
            yield OK, f"{_named(port)} refuses a client without certificate, name and password", ""
    for process in evidence.processes:
        if process.password_shown:
            yield (
                WEAK,
                f"the command line of {process.part} shows a password to every user of this machine",
                "write it into a settings file of mode 0600 and give that with --config",
            )
    for file in evidence.secrets_shown:
        yield FAILED, f"{file} holds a password and every user can read it", f"chmod 600 {file}"
    if not asked:
        yield UNCHECKED, "no broker and no log answered", "name a broker: --mqtt URL"


def _services(evidence: Evidence) -> Iterator[tuple[str, str, str]]:
    for port in evidence.ports:
        if not port.elsewhere:
            yield OK, f"{_named(port)}: only this machine reaches it", ""
        elif port.tls is None:
            yield UNCHECKED, f"{_named(port)} {port.words or 'did not answer'}", ""
        elif port.tls:
            yield OK, f"{_named(port)}: other machines reach it, with TLS only", ""
        else:
            yield FAILED, f"{_named(port)}: other machines reach it, in plain text", _LOOPBACK + _IDENTITY
    if not evidence.ports:
        yield UNCHECKED, "nothing listens, and no broker is named", "name a broker: --mqtt URL"


def _interfaces(evidence: Evidence) -> Iterator[tuple[str, str, str]]:
    rules = "use its generated rules: `edgewater mqtt acl`"
    for port in evidence.ports:
        if port.kind == "http" and port.elsewhere:
            yield (
                FAILED,
                f"{_named(port)}: whoever reaches it may call functions; they have no authentication",
                ('http_host = "127.0.0.1" in [agent], behind a proxy that asks who calls'),
            )
        elif port.overhears:
            yield (
                FAILED if port.elsewhere else WEAK,
                f"{_named(port)}: a client without a name reads all messages (#) and publishes anything",
                rules,
            )
        elif port.overhears is False or port.admits is False:
            yield OK, f"{_named(port)}: {port.words or 'a client without a name gets nothing'}", ""
    for identity in evidence.identities:
        if identity.overhears:
            yield FAILED, f"whoever has {identity.path} reads messages of all devices (#)", rules
        elif identity.overhears is False:
            yield OK, f"whoever has {identity.path} does not get messages of others", ""
    if not any(port.kind in ("http", "mqtt") for port in evidence.ports):
        yield UNCHECKED, "no broker and no function over HTTP was found", "name a broker: --mqtt URL"


def _updates(evidence: Evidence) -> Iterator[tuple[str, str, str]]:
    for path in evidence.writable:
        yield FAILED, f"every user of this machine can change {path}, which runs here", f"chmod o-w {path}"
    yield (
        WEAK,
        "functions are files that somebody copies: no signature is checked before one runs",
        "this release has no signed rollout; copy over a channel that you trust, and keep who may write there few",
    )


def _components(evidence: Evidence) -> Iterator[tuple[str, str, str]]:
    for package in evidence.outside:
        yield FAILED, f"installed: {package}", "pip install --upgrade 'edgewater[all]'"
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
        "whether vulnerabilities are known of them: only a service on the network says",
        (f"pipx run pip-audit --path {evidence.packages}"),
    )


def _privacy(evidence: Evidence) -> Iterator[tuple[str, str, str]]:
    for folder in evidence.folders:
        if folder.others:
            yield (
                WEAK,
                f"every user of this machine can read the {folder.what} in {folder.path}",
                (f"chmod o-rwx {folder.path}"),
            )
        else:
            yield OK, f"only its owner and group can read the {folder.what} in {folder.path}", ""
    if evidence.retention == "":
        yield WEAK, "the lake keeps every row for ever", 'retention = "readings=1y" in [worker], or as long as needed'
    elif evidence.retention_unmatched:
        tables = ", ".join(evidence.retention_unmatched)
        yield WEAK, f"retention has no effect for: {tables}", "correct it as `edgewater status` suggests"
    elif evidence.retention:
        yield OK, f"the lake takes rows out: {evidence.retention}", ""
    if not evidence.folders and evidence.retention is None:
        yield UNCHECKED, "no rows are kept here", ""


def _transfer(evidence: Evidence) -> Iterator[tuple[str, str, str]]:
    for process in evidence.processes:
        for url in process.plain_urls:
            yield FAILED, f"{process.part} sends to {url} in plain text", "use mqtts:// and a client certificate"
    if evidence.processes and not any(process.plain_urls for process in evidence.processes):
        count = len(evidence.processes)
        yield OK, f"none of {count} processes is told to send MQTT to other machines in plain text", ""
    for identity in evidence.identities:
        key = f"{identity.path}/key.pem"
        if identity.key_mode is None:
            yield (
                FAILED,
                f"{key} does not exist or cannot be read",
                _ENROLL,
            )
        elif identity.key_mode & 0o077:
            yield FAILED, f"{key} has mode {identity.key_mode:04o}: others can read it", f"chmod 600 {key}"
        else:
            yield OK, f"{key} has mode {identity.key_mode:04o}", ""
        yield _lifetime(identity.path, identity.days_left)
    if not evidence.processes and not evidence.identities:
        yield UNCHECKED, "nothing runs here, and no client certificate is named", "name one: --identity DIR"


def _lifetime(path: str, days_left: float | None) -> tuple[str, str, str]:
    fix = f"edgewater agent renew --identity {path}; once it has ended, with a new token of `edgewater enroll NAME`"
    if days_left is None:
        return FAILED, f"the certificate in {path} cannot be read", fix
    if days_left < 0:
        return FAILED, f"the certificate in {path} ended {-days_left:.0f} days ago", fix
    if days_left < DAYS_LEFT_MIN:
        return WEAK, f"the certificate in {path} ends in {days_left:.0f} days", fix
    return OK, f"the certificate in {path} is valid for {days_left:.0f} days more", ""


def _management(evidence: Evidence) -> Iterator[tuple[str, str, str]]:
    if evidence.devices_known is None:
        yield UNCHECKED, "no bridge runs here that knows the devices", ""
    elif evidence.devices_silent:
        names = ", ".join(evidence.devices_silent[:5]) + (" ..." if len(evidence.devices_silent) > 5 else "")
        yield (
            WEAK,
            f"{len(evidence.devices_silent)} of {evidence.devices_known} devices silent for a day: {names}",
            "find them; one that is gone for good: `edgewater ca revoke NAME`",
        )
    else:
        yield OK, f"{evidence.devices_known} devices known, none silent for a day; `edgewater status` lists them", ""
    if not evidence.identities:
        yield (
            WEAK,
            "no client certificate is known here: without, a stolen device cannot be shut out alone",
            ("`edgewater ca init` begins with it; where there is one: --identity DIR"),
        )
    for identity in evidence.identities:
        if not identity.revocations:
            yield (
                WEAK,
                f"{identity.path} has no revoked.pem: a server with it lets revoked devices in",
                f"edgewater agent renew --identity {identity.path}",
            )
        else:
            yield OK, f"{identity.path} has a list of revoked certificates", ""


def _defaults(evidence: Evidence) -> Iterator[tuple[str, str, str]]:
    unit = "run them as a user of their own, under systemd: `edgewater agent install`, or User= and NoNewPrivileges=yes"
    root = [one.part for one in evidence.processes if one.root]
    free = [one.part for one in evidence.processes if not one.root and not one.restrained]
    good = [one.part for one in evidence.processes if not one.root and one.restrained]
    if root:
        yield WEAK, f"as root: {', '.join(root)}", unit
    if free:
        yield WEAK, f"may gain privileges and use every system call: {', '.join(free)}", unit
    if good:
        yield OK, f"as a user, without new privileges, with a filter of system calls: {', '.join(good)}", ""
    for process in evidence.processes:
        if process.function_files:
            yield (
                WEAK,
                f"functions of {process.part} run with its rights: one can read its key and its spool",
                "run only functions that you trust with them: they are isolated against faults, not against malice",
            )
    if not evidence.processes:
        yield UNCHECKED, "nothing runs here", ""


def _physical(evidence: Evidence) -> Iterator[tuple[str, str, str]]:
    for folder in evidence.folders:
        if folder.encrypted:
            yield OK, f"the disk of {folder.path} is encrypted", ""
        elif folder.encrypted is None:
            yield UNCHECKED, f"the system does not say on which device {folder.path} lies", ""
        else:
            yield WEAK, f"who takes the disk of {folder.path} reads the {folder.what}", "encrypt it (cryptsetup)"
    yield UNCHECKED, "debug ports, boot order and the case: no program sees them", ""
