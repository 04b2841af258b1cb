"""Define the facts that the security audit collects. Grading them is left to `owasp_grades.py`."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerPort:
    """A server, and how it treated an anonymous client (one without a certificate, user name or password)."""

    kind: str
    """The protocol: `mqtt`, `log` (Kafka), `http` (functions), `postgres`, or `other` for any further one."""
    part: str
    """The service that listens here, or "broker" for a broker that a service connects to."""
    address: str
    elsewhere: bool
    """Whether other machines can reach it."""
    tls: bool | None = None
    """Whether it uses TLS, or None if it could not be reached."""
    admits: bool | None = None
    """Whether it served an anonymous client, or None if that was not tested or there was no response."""
    overhears: bool | None = None
    """For MQTT, whether a subscriber to `#` received a test message on an unrelated topic."""
    words: str = ""
    service: str = ""
    """The command that runs the service, such as "mapping"."""
    proxies: str = ""
    """The reverse proxies that end TLS for it, if it serves no other machines."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateEvidence:
    """A folder with a key and a certificate."""

    path: str
    key_mode: int | None
    days_left: float | None
    """The days until the certificate expires, or None if it cannot be read."""
    revocations: bool
    """Whether the folder has a certificate revocation list."""
    overhears: bool | None = None
    """Whether the broker let this certificate's holder read a topic that is not its own."""
    broker_refusal: str = ""
    """The reason why this certificate's holder refuses the broker, if it does."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DataFolderEvidence:
    """A folder that holds rows. `what` describes it, for example as "lake" or "log"."""

    what: str
    path: str
    others: bool
    """Whether every user of the machine can read it."""
    encrypted: bool | None
    """Whether its disk is encrypted, or None if that is unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessEvidence:
    """A running service and the way it was started."""

    part: str
    pid: int
    root: bool
    restrained: bool
    """Whether it runs with no new privileges and a system call filter, as under systemd hardening or in a container."""
    password_shown: bool = False
    """Whether its command line, which every local user can read, contains a password."""
    plain_urls: tuple[str, ...] = ()
    """The remote servers that it connects to without TLS, with passwords redacted."""
    function_files: tuple[str, ...] = ()
    handles_deployments: bool = False
    """Whether it is a controller, or an agent that accepts deployments."""
    settings_file: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsoleEvidence:
    """How a running console confines the SQL of its users."""

    landlock_problem: str | None
    """Why it cannot use Landlock, "" if it can, or None if it is too old to confine SQL."""
    lake: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SecurityEvidence:
    """All facts collected about a deployment."""

    processes: tuple[ProcessEvidence, ...] = ()
    ports: tuple[ServerPort, ...] = ()
    identities: tuple[CertificateEvidence, ...] = ()
    folders: tuple[DataFolderEvidence, ...] = ()
    consoles: tuple[ConsoleEvidence, ...] = ()
    secrets_shown: tuple[str, ...] = ()
    """World-readable settings files that contain a password."""
    writable: tuple[str, ...] = ()
    """World-writable program folders, and files of functions, jobs and settings."""
    outside: tuple[str, ...] = ()
    """Installed packages whose versions this release does not support."""
    packages: str = ""
    """The folder of the installed packages."""
    python: str = ""
    python_ends: str = ""
    """The last month in which this Python gets security fixes, or "" if unknown."""
    today: str = ""
    """The current month as YYYY-MM, comparable with `python_ends`."""
    devices_known: int | None = None
    """The number of devices that the bridges know, or None if no bridge runs here."""
    devices_silent: tuple[str, ...] = ()
    """The devices that have not been seen for a day."""
    retention: str = ""
    """The `retention` setting of a worker that runs here."""
    retention_unmatched: tuple[str, ...] = ()
    """The tables in `retention` from which the worker cannot delete anything."""
