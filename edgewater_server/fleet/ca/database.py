"""Store a CA's keys, certificates, tokens, hosts and managed folders in one SQLite file.

Guarantees: each change is one synced transaction (`with store.transaction()`), so a certificate is recorded before it
is handed out. The commands and the server can use the file at the same time.

Limits: expired certificates and tokens are deleted only while the server runs (see `delete_expired`). Of each
key of a device, the first and the last certificate stay for good. A transaction waits at most BUSY_TIMEOUT_S for
another process.
"""

import json
import os
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from edgewater.errors import StopError
from edgewater.system.network.listen_addresses import format_host_port

from .rotation import CertificateRecord
from .settings import TOKEN_LIFE_MAX_S

DATABASE = "authority.sqlite"
BUSY_TIMEOUT_S = 10.0
_VERSION = 1
_SQLITE_MIN = (3, 35)
"""The first SQLite version that supports RETURNING."""
_SCHEMA = """
CREATE TABLE settings (name TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE authorities (number INTEGER PRIMARY KEY AUTOINCREMENT, key TEXT, certificate TEXT, until_s INTEGER);
CREATE TABLE certificates (
    id INTEGER PRIMARY KEY, serial TEXT UNIQUE, name TEXT, key BLOB, authority INTEGER, learned INTEGER,
    from_s INTEGER, until_s INTEGER, revoked_s INTEGER, replaced INTEGER DEFAULT 0, pem TEXT
);
CREATE INDEX certificates_name ON certificates (name);
CREATE TABLE tokens (
    digest BLOB PRIMARY KEY, name TEXT, hosts TEXT, authority INTEGER, until_s INTEGER, key BLOB, serial TEXT
) WITHOUT ROWID;
CREATE TABLE folders (path TEXT PRIMARY KEY, name TEXT, hosts TEXT, reload TEXT, stale INTEGER) WITHOUT ROWID;
"""
_CERTIFICATE_COLUMNS = "name, serial, authority, learned, from_s, until_s, revoked_s, replaced"
_IS_DEVICE = "instr(name, ':') = 0"
_NEWEST_KEY = "SELECT key FROM certificates AS other WHERE other.name = {} GROUP BY key ORDER BY min(id) DESC LIMIT 1"
"""Keys are ordered by their first certificate, so that a replaced machine does not become the newest by renewing."""
_MACHINE_NAMES = f"""SELECT name FROM certificates WHERE {_IS_DEVICE} AND revoked_s IS NULL
    UNION SELECT value FROM settings WHERE name = 'own_device' AND value != ''"""  # noqa: S608 - a constant


class HostRecord(NamedTuple):
    """A further host of a cluster. `fetched` is the digest of the CA's files that it has confirmed last."""

    name: str
    addresses: list[str]
    port: int
    key: bytes
    joined_s: int
    fetched: str

    @property
    def broker(self) -> str:
        return format_host_port(self.addresses[0], self.port)


def read_machine_names(path: Path) -> frozenset[str]:
    """Return the devices with a certificate that is not revoked, and the agent of `up`.

    Raise sqlite3.Error on failure. The broker's event loop calls this, so it does not wait for a writer.
    """
    with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True, timeout=0)) as connection:
        return frozenset(name for (name,) in connection.execute(_MACHINE_NAMES))


def describe_empty_database(path: Path) -> str:
    return (
        f"{path} is empty; if this CA has issued certificates, restore the file from a backup; otherwise, or to enroll "
        "every device again, delete the file and create a new CA"
    )


class CaDatabase:
    """The CA's database in `directory`. It is thread-safe."""

    def __init__(self, directory: Path, *, create: bool = False) -> None:
        """Raise StopError if the database is missing or empty. With `create`, it must not exist yet."""
        path = directory / DATABASE
        if sqlite3.sqlite_version_info < _SQLITE_MIN:
            raise StopError(
                f"the CA needs SQLite 3.35, this Python has {sqlite3.sqlite_version}; use a newer system, or a Python "
                "that brings its own (uv python install)"
            )
        if create:
            # Create the file with mode 0600 before SQLite opens it. Its journal inherits that mode.
            os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
        elif not path.exists():
            raise StopError(
                f"there is no CA in {directory}; to admit devices, start `edgewater up --host 0.0.0.0` in this folder, "
                f"or create a CA with `edgewater ca init --dir {directory}`"
            )
        self._lock = threading.RLock()
        self._connection = sqlite3.connect(path, timeout=BUSY_TIMEOUT_S, isolation_level=None, check_same_thread=False)
        # Deleting the journal is what commits a transaction, and FULL does not sync that.
        self._connection.execute("PRAGMA synchronous = EXTRA")
        self._connection.execute("PRAGMA secure_delete = ON")
        if create:
            self._connection.executescript(f"BEGIN; {_SCHEMA} PRAGMA user_version = {_VERSION}; COMMIT;")
        (version,) = self._connection.execute("PRAGMA user_version").fetchone()
        if version != _VERSION:
            self.close()
            if not path.stat().st_size:
                raise StopError(describe_empty_database(path))
            raise StopError(f"{path} has version {version}, this release knows {_VERSION}; upgrade Edgewater")
        if not self._has_column("outlasts_expiry"):
            self._add_readmission_columns()
        if not self._has_column("host"):
            self._add_hosts()

    def _has_column(self, name: str) -> bool:
        return bool(self.execute("SELECT 1 FROM pragma_table_info('certificates') WHERE name = ?", name))

    def _add_hosts(self) -> None:
        """Add the further hosts, and the host of each certificate. Earlier releases ignore both."""
        with self.transaction():
            if self._has_column("host"):
                return  # Another process was faster.
            self.execute("ALTER TABLE certificates ADD COLUMN host TEXT DEFAULT ''")
            self.execute(
                "CREATE TABLE IF NOT EXISTS hosts "
                "(name TEXT PRIMARY KEY, addresses TEXT, port INTEGER, key BLOB, joined_s INTEGER, fetched TEXT)"
            )

    def _add_readmission_columns(self) -> None:
        """Add two columns that earlier releases ignore, so the version stays.

        `outlasts_expiry` is set if the certificate was valid under a release that keeps and revokes expired ones.
        `archived` is set if it has certainly expired, so that revocation lists can leave it out.
        """
        with self.transaction():
            if self._has_column("outlasts_expiry"):
                return  # Another process was faster.
            self.execute("ALTER TABLE certificates ADD COLUMN outlasts_expiry INTEGER DEFAULT 0")
            self.execute("ALTER TABLE certificates ADD COLUMN archived INTEGER DEFAULT 0")

            # A clock that is behind must not make expired certificates look valid.
            ((last_issue_s,),) = self.execute("SELECT coalesce(max(from_s), 0) FROM certificates")
            upgrade_s = max(int(time.time()), last_issue_s, self.setting("contact_s") or 0)
            self.execute("UPDATE certificates SET outlasts_expiry = 1 WHERE until_s > ?", upgrade_s)

    def close(self) -> None:
        with self._lock:
            self._connection.close()

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Run the block's reads and writes in one transaction."""
        with self._lock:
            self._connection.execute("BEGIN IMMEDIATE")
            try:
                yield
            except BaseException:
                if self._connection.in_transaction:  # On a full disk, SQLite has already rolled it back.
                    self._connection.execute("ROLLBACK")
                raise
            self._connection.execute("COMMIT")

    def execute(self, sql: str, *values: object) -> list[tuple[Any, ...]]:
        """Execute one statement and return its rows."""
        with self._lock:
            return self._connection.execute(sql, values).fetchall()

    # Settings

    def setting(self, name: str) -> Any:
        """Return a setting's value, or None if it was never set."""
        rows = self.execute("SELECT value FROM settings WHERE name = ?", name)
        return rows[0][0] if rows else None

    def set_settings(self, **settings: object) -> None:
        for name, value in settings.items():
            if self.setting(name) != value:  # Each start sets the same values, also on a full disk.
                self.execute("INSERT OR REPLACE INTO settings VALUES (?, ?)", name, value)

    # Hosts

    def hosts(self) -> list[HostRecord]:
        """Return the further hosts in the order in which they joined."""
        rows = self.execute("SELECT name, addresses, port, key, joined_s, fetched FROM hosts ORDER BY rowid")
        return [HostRecord(name, json.loads(addresses), *rest) for name, addresses, *rest in rows]

    def host_certificates(self, host: str) -> list[CertificateRecord]:
        """Return the certificates for the keys of a further host, also those that an earlier release has renewed."""
        return self._select_certificates("(name, key) IN (SELECT name, key FROM certificates WHERE host = ?)", host)

    # Certificates

    def machine_names(self) -> list[str]:
        """Return the same names as `read_machine_names`."""
        return [name for (name,) in self.execute(_MACHINE_NAMES)]

    def is_key_revoked(self, key: bytes) -> bool:
        return bool(self.execute("SELECT 1 FROM certificates WHERE key = ? AND revoked_s NOT NULL", key))

    def certificates(self, name: str | None = None) -> list[CertificateRecord]:
        """Return all certificates, or those of `name`, oldest first."""
        # One condition for both cases would keep SQLite from using the index.
        return self._select_certificates("1") if name is None else self._select_certificates("name = ?", name)

    def certificate(self, serial: str) -> CertificateRecord | None:
        """Return the certificate with this serial number, if any."""
        return next(iter(self._select_certificates("serial = ?", serial)), None)

    def newest_certificate(self, name: str, key: bytes) -> CertificateRecord | None:
        """Return the latest certificate for this name and key, if any."""
        return next(reversed(self._select_certificates("name = ? AND key = ?", name, key)), None)

    def newest_key(self, name: str) -> bytes | None:
        """Return the public key with which `name` enrolled last, if any."""
        rows = self.execute(_NEWEST_KEY.format("?"), name)
        return rows[0][0] if rows else None

    def find_revocation_time(self, name: str, key: bytes) -> int | None:
        """Return when a certificate for this name and key was first revoked, if ever."""
        ((revoked_s,),) = self.execute("SELECT min(revoked_s) FROM certificates WHERE name = ? AND key = ?", name, key)
        return None if revoked_s is None else int(revoked_s)

    def readmissible_certificates(self, name: str | None = None) -> list[CertificateRecord]:
        """Return the certificates, of all names or of `name`, that can be renewed after they have expired."""
        where = f"""{_IS_DEVICE} AND outlasts_expiry AND revoked_s IS NULL
            AND authority IN (SELECT number FROM authorities)
            AND key = ({_NEWEST_KEY.format("certificates.name")})"""  # noqa: S608 - constants
        if name is None:
            return self._select_certificates(where)
        return self._select_certificates(f"name = ? AND {where}", name)

    def absent_devices(self, now_s: int, name: str | None = None) -> list[CertificateRecord]:
        """Return the expired certificates with which devices may come back. They count as in use."""
        certificates = self.readmissible_certificates(name)
        return [
            certificate for certificate in certificates if certificate.until_s <= now_s and not certificate.replaced
        ]

    def confirm_validity(self, serial: str, now_s: int) -> None:
        """Let a certificate outlast its expiry if it is valid now. The clock may have been ahead at the upgrade."""
        sql = "UPDATE certificates SET outlasts_expiry = 1 WHERE serial = ? AND until_s > ? AND NOT outlasts_expiry"
        self.execute(sql, serial, now_s)

    def _select_certificates(self, where: str, *values: object) -> list[CertificateRecord]:
        rows = self.execute(f"SELECT {_CERTIFICATE_COLUMNS} FROM certificates WHERE {where} ORDER BY id", *values)  # noqa: S608 - constants
        return [CertificateRecord(*row) for row in rows]

    def add_certificate(self, certificate: CertificateRecord, key: bytes, pem: str, host: str = "") -> None:
        """Store a certificate of the further host `host`. A renewed one belongs to the host of its predecessors."""
        sql = "SELECT max(host) FROM certificates WHERE name = ? AND key = ?"
        host = host or self.execute(sql, certificate.name, key)[0][0] or ""
        self.execute(
            "INSERT INTO certificates "
            "(name, serial, authority, learned, from_s, until_s, key, pem, host, outlasts_expiry) "
            "VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, 1)",
            certificate.name,
            certificate.serial,
            certificate.authority,
            certificate.learned,
            certificate.from_s,
            certificate.until_s,
            key,
            pem,
            host,
        )

    def mark_older_replaced(self, serial: str, name: str, key: bytes | None) -> None:
        """Mark the certificates of `name` that are older than `serial` as replaced.

        Several servers can share a service name, so pass a service's `key` to affect only that server. A device is a
        single machine whatever keys it has had, so pass None.
        """
        self.execute(
            "UPDATE certificates SET replaced = 1 WHERE name = ? AND NOT replaced AND (? IS NULL OR key = ?) "
            "AND id < (SELECT id FROM certificates WHERE serial = ?)",
            name,
            key,
            key,
            serial,
        )

    def pem(self, serial: str) -> str:
        """Return the certificate with this serial number as PEM."""
        return str(self.execute("SELECT pem FROM certificates WHERE serial = ?", serial)[0][0])

    def delete_expired(self, now_s: int, elapsed_s: float) -> None:
        """Delete the certificates and tokens that every reading of the clock has called expired for a whole lifetime.

        That lifetime is the sum of `elapsed_s`, the monotonic time since the previous call. So they have really
        expired, however wrong the clock is. The records that decide whether a device may come back are only archived.
        """
        certificate_wait_s = max(int(self.setting("life_s")), TOKEN_LIFE_MAX_S)
        with self.transaction():
            for table, wait_s, delete in (
                ("certificates", certificate_wait_s, self._delete_certificates),
                ("tokens", TOKEN_LIFE_MAX_S, self._delete_tokens),
            ):
                cutoff_name, waited_name = f"{table}_cutoff_s", f"{table}_waited_s"
                if self.setting(cutoff_name) is None:
                    cutoff_s, waited_s = now_s, 0.0
                else:
                    cutoff_s = min(self.setting(cutoff_name), now_s)
                    waited_s = self.setting(waited_name) + elapsed_s

                if waited_s >= wait_s:
                    delete(cutoff_s)
                    cutoff_s, waited_s = now_s, 0.0
                self.set_settings(**{cutoff_name: cutoff_s, waited_name: waited_s})

    def _delete_certificates(self, cutoff_s: int) -> None:
        # A device holds a certificate that is not replaced. The first one of each key gives the order of the keys.
        self.execute(
            f"""DELETE FROM certificates WHERE until_s < ? AND NOT (
                {_IS_DEVICE} AND (NOT replaced OR id IN (SELECT min(id) FROM certificates GROUP BY name, key))
            )""",  # noqa: S608 - a constant
            cutoff_s,
        )
        self.execute("UPDATE certificates SET archived = 1 WHERE until_s < ? AND NOT archived", cutoff_s)

    def _delete_tokens(self, cutoff_s: int) -> None:
        self.execute("DELETE FROM tokens WHERE until_s < ?", cutoff_s)
