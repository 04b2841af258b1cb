"""Issue certificates directly into folders on the CA's own machine, and keep them up to date.

The CA records each folder with its name, its hosts and a command that makes its service reload it (Mosquitto, for
example, reloads on SIGHUP). `ca serve`, `ca revoke` and `ca rotate` then update the folder's CA certificates,
revocation lists and certificate.

Guarantees: each file is replaced atomically, one at a time (see `edgewater/tls/identity_files.py`). A failed reload is
retried at the next refresh.

Limits: a reload command times out after RELOAD_TIMEOUT_S.
"""

import json
import logging
import shlex
import ssl
import subprocess
from collections.abc import Sequence
from pathlib import Path

from edgewater.errors import EdgewaterError, RetryError, SettingsError
from edgewater.tls.enrollment_messages import CertificateGrant, authorities_digest
from edgewater.tls.identity_files import (
    AUTHORITIES,
    CERTIFICATE,
    KEY,
    RENEWAL,
    REVOKED,
    make_identity_folder,
    replace_file,
)

from .authority import CertificateAuthority, validate_hosts
from .subject_names import check_subject_name
from .x509 import derive_public_key, generate_key

CERTIFICATE_LIFE_S = 90 * 24 * 3600

RELOAD_TIMEOUT_S = 30.0

log = logging.getLogger("edgewater.ca")


class CertificateFolders:
    """The local certificate folders that a CA manages."""

    def __init__(self, authority: CertificateAuthority) -> None:
        self._authority = authority
        self._store = authority.store

    def issue(self, name: str, hosts: Sequence[str], folder: Path, reload: str, now_s: int) -> None:
        """Write a key and a certificate for `name` into `folder`, and record the folder.

        An existing key is kept unless it was revoked. Certificates are public, so its thief could use the new one too.
        """
        check_subject_name(name)
        hosts = validate_hosts(hosts)
        folder = folder.absolute()
        make_identity_folder(folder)
        if not (folder / KEY).exists() or self._has_revoked_key(folder):
            replace_file(folder / KEY, generate_key())

        self._authority.repair_dates(now_s)
        with self._store.transaction():
            granted = self._authority.issue(name, hosts, derive_public_key((folder / KEY).read_text("utf-8")), now_s)
            self._store.execute(
                "INSERT OR REPLACE INTO folders VALUES (?, ?, ?, ?, 1)", str(folder), name, json.dumps(hosts), reload
            )
        for file, text in self._changed_files(folder, granted).items():
            replace_file(folder / file, text)

    def _has_revoked_key(self, folder: Path) -> bool:
        return self._store.is_key_revoked(derive_public_key((folder / KEY).read_text("utf-8")))

    def needs_certificate(self, name: str, hosts: Sequence[str], folder: Path) -> bool:
        """Return True unless `folder` has a certificate for `hosts` that has not been revoked."""
        return self.hosts(folder) != hosts or self._is_revoked(name, folder)

    def can_replace(self, folder: Path, now_s: int) -> bool:
        """Return False if a running server must keep the certificate in `folder`, because the CA seems expired."""
        return not (self.has_issued(folder) and self._authority.describe_expiry(now_s))

    def _is_revoked(self, name: str, folder: Path) -> bool:
        pem = _read_text_or_empty(folder / CERTIFICATE)
        sql = "SELECT 1 FROM certificates WHERE name = ? AND pem = ? AND revoked_s NOT NULL"
        return bool(self._store.execute(sql, name, pem))

    def hosts(self, folder: Path) -> list[str]:
        """Return the hosts of the certificate in `folder`, or [] if this CA has not issued one into it."""
        rows = self._store.execute("SELECT hosts FROM folders WHERE path = ?", str(folder.absolute()))
        return json.loads(rows[0][0]) if rows and (folder / CERTIFICATE).exists() else []

    def has_issued(self, folder: Path) -> bool:
        """Return True if `folder` has a certificate that this CA keeps up to date."""
        rows = self._store.execute("SELECT 1 FROM folders WHERE path = ?", str(folder.absolute()))
        return bool(rows) and (folder / CERTIFICATE).exists()

    def refresh(self, now_s: int, *, report_revoked: bool = False) -> list[str]:
        """Update all folders whose certificate is not revoked, and return an error message for each one that failed."""
        self._authority.repair_dates(now_s)
        expiry = self._authority.describe_expiry(now_s)
        problems = [expiry] if expiry else []

        rows = self._store.execute("SELECT path, name, reload, stale FROM folders ORDER BY path")
        for path, name, reload, stale in rows:
            try:
                if not self._is_revoked(name, Path(path)):
                    self._refresh(Path(path), reload, now_s, stale=bool(stale))
                elif report_revoked:
                    problems.append(f"the certificate in {path} was revoked; issue {name} again, or delete that folder")
            except (EdgewaterError, OSError, ValueError) as error:
                problems.append(f"the certificate in {path} could not be refreshed: {error}")
        return problems

    def _refresh(self, folder: Path, reload: str, now_s: int, *, stale: bool) -> None:
        if not folder.exists():
            log.warning("%s no longer exists and will not be refreshed any more", folder)
            self._store.execute("DELETE FROM folders WHERE path = ?", str(folder))
            return
        certificate = ssl.PEM_cert_to_DER_cert((folder / CERTIFICATE).read_text("utf-8"))
        # Until the service has reloaded the folder, it does not count as trusting the CAs in it.
        trusts = b"" if stale else authorities_digest(_read_text_or_empty(folder / AUTHORITIES))
        changed = self._changed_files(folder, self._authority.renew(certificate, trusts, now_s))
        if changed:
            # Mark the folder first, so that the reload still happens after a crash.
            self._store.execute("UPDATE folders SET stale = 1 WHERE path = ?", str(folder))
            for name, text in changed.items():
                replace_file(folder / name, text)
        if changed or stale:
            _run_reload_command(reload)
            self._store.execute("UPDATE folders SET stale = 0 WHERE path = ?", str(folder))
            self._refresh(folder, reload, now_s, stale=False)

    def _changed_files(self, folder: Path, granted: CertificateGrant) -> dict[str, str]:
        """Return the new content of each file that has changed, in the order in which to write them."""
        contents = {
            REVOKED: granted.revoked,
            AUTHORITIES: granted.authorities,
            RENEWAL: self._store.setting("url") or "",
            CERTIFICATE: granted.certificate,
        }
        return {name: text for name, text in contents.items() if text and _read_text_or_empty(folder / name) != text}


def _read_text_or_empty(path: Path) -> str:
    return path.read_text("utf-8", "replace") if path.exists() else ""


def _run_reload_command(command: str) -> None:
    """Run the command, if there is one. Raise RetryError if it fails."""
    if not command:
        return
    try:
        result = subprocess.run(
            shlex.split(command),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=RELOAD_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise RetryError(f"its reload command `{command}` failed: {error}") from None
    if result.returncode != 0:
        raise RetryError(
            f"its reload command `{command}` exited with {result.returncode}: {result.stderr.strip()[-500:]}"
        )
    log.info("reloaded: %s", command)


def check_reload(command: str) -> str:
    """Return `command` if it can be split into shell words. Raise SettingsError otherwise."""
    try:
        shlex.split(command)
    except ValueError as error:
        raise SettingsError(f"the reload command `{command}` cannot be read: {error}") from None
    return command
