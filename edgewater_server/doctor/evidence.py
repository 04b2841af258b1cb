"""What the doctor has seen of a deployment: facts, no judgement."""

from __future__ import annotations

from dataclasses import dataclass

__all__ = ["Evidence", "Folder", "Identity", "Process", "ServerPort"]


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerPort:
    """A server, and what became of an anonymous client there: a client without certificate, name and password."""

    kind: str
    """`mqtt`, `log`, `http`, or `other` for a protocol that is not spoken here."""
    part: str
    """Who listens there, or who connects to it."""
    address: str
    elsewhere: bool
    """Whether other machines reach it."""
    tls: bool | None = None
    """None: nobody answered."""
    admits: bool | None = None
    """Whether an anonymous client was served; None: not tried, or no answer."""
    overhears: bool | None = None
    """MQTT: whether a message to a topic of nobody came back to whoever subscribes to `#`."""
    words: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """A folder with key and certificate."""

    path: str
    key_mode: int | None
    days_left: float | None
    """Until the certificate ends; None: it cannot be read."""
    revocations: bool
    """Whether it has a list of revoked certificates."""
    overhears: bool | None = None
    """Whether the broker gave it a message to a topic that is none of its own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Folder:
    """Where rows lie."""

    what: str
    path: str
    others: bool
    """Whether every user of the machine can read it."""
    encrypted: bool | None
    """Whether its disk is; None: the system does not say."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Process:
    """A part that runs, with what it was started with."""

    part: str
    pid: int
    root: bool
    restrained: bool
    """No new privileges, and a filter of system calls: what systemd's hardening or a container gives."""
    password_shown: bool = False
    """Whether its command line, which every user of the machine can read, holds a password."""
    plain_urls: tuple[str, ...] = ()
    """Servers on other machines that it speaks to without TLS, without their passwords."""
    function_files: tuple[str, ...] = ()
    settings_file: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """All of it."""

    processes: tuple[Process, ...] = ()
    ports: tuple[ServerPort, ...] = ()
    identities: tuple[Identity, ...] = ()
    folders: tuple[Folder, ...] = ()
    secrets_shown: tuple[str, ...] = ()
    """Settings files with a password that every user can read."""
    writable: tuple[str, ...] = ()
    """Program and function files that every user can change."""
    outside: tuple[str, ...] = ()
    """Installed packages outside of the versions that this release was made for."""
    packages: str = ""
    """The folder of the installed packages."""
    python: str = ""
    python_ends: str = ""
    """The month after which this Python gets no security fixes; empty: not known here."""
    today: str = ""
    """YYYY-MM, as `python_ends`."""
    devices_known: int | None = None
    """None: no bridge runs here."""
    devices_silent: tuple[str, ...] = ()
    """Not heard of for a day."""
    retention: str | None = None
    """What the worker says of how long rows are kept; None: no worker runs here."""
    retention_unmatched: tuple[str, ...] = ()
    """The tables in `retention` from which the worker cannot delete anything."""
