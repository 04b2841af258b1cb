"""Folders with key and certificate on the CA's own machine: made without the network, and kept fresh by `ca serve`.

A folder is remembered with its name and hosts, and with the command that makes its service read it anew, as Mosquitto
does on SIGHUP. Then `ca serve`, `ca revoke` and `ca rotate` bring it new CAs, revocations and certificates.

**Delivery**: files are replaced one by one, each whole (`edgewater/tls/identity_files.py`); a reload that
fails is repeated at the next look. **Bounds**: a reload command has RELOAD_S.
"""

from __future__ import annotations

import json
import logging
import shlex
import ssl
import subprocess
from collections.abc import Sequence
from pathlib import Path

from edgewater.errors import EdgewaterError, RetryError, SettingsError
from edgewater.system.durable_folders import make_folder
from edgewater.tls.enrollment_messages import Granted, digest_of
from edgewater.tls.identity_files import AUTHORITIES, CERTIFICATE, KEY, RENEWAL, REVOKED, replace_file

from .authority import Authority, checked_hosts
from .subject_names import check_identity
from .x509 import new_key, public_key_of

__all__ = ["CERTIFICATE_LIFE_S", "Folders"]

CERTIFICATE_LIFE_S = 90 * 24 * 3600

RELOAD_S = 30.0

log = logging.getLogger("edgewater.ca")


class Folders:
    """Those that a CA looks after."""

    def __init__(self, authority: Authority) -> None:
        self._authority = authority
        self._store = authority.store

    def issue(self, name: str, hosts: Sequence[str], folder: Path, reload: str, now_s: int) -> None:
        """Put a key and a certificate of `name` into `folder`, and remember it. Its key stays when there is one."""
        check_identity(name)
        hosts = checked_hosts(hosts)
        folder = folder.absolute()
        make_folder(folder)
        if not (folder / KEY).exists():
            replace_file(folder / KEY, new_key())
        with self._store.change():
            granted = self._authority.issue(name, hosts, public_key_of((folder / KEY).read_text("utf-8")), now_s)
            self._store.rows(
                "INSERT OR REPLACE INTO folders VALUES (?, ?, ?, ?, 1)", str(folder), name, json.dumps(hosts), reload
            )
        for file, text in self._new(folder, granted).items():
            replace_file(folder / file, text)

    def hosts(self, folder: Path) -> list[str]:
        """Those that the certificate in `folder` names; none where it was not issued into it."""
        found = self._store.rows("SELECT hosts FROM folders WHERE path = ?", str(folder.absolute()))
        return json.loads(found[0][0]) if found and (folder / CERTIFICATE).exists() else []

    def refresh(self, now_s: int) -> list[str]:
        """Bring each folder what is new; what went wrong, for people."""
        problems = []
        for path, reload, stale in self._store.rows("SELECT path, reload, stale FROM folders ORDER BY path"):
            try:
                self._refresh(Path(path), reload, now_s, stale=bool(stale))
            except (EdgewaterError, OSError, ValueError) as error:
                problems.append(f"the certificate in {path} is not fresh: {error}")
        return problems

    def _refresh(self, folder: Path, reload: str, now_s: int, *, stale: bool) -> None:
        if not folder.exists():
            log.warning("%s is gone; it is looked after no more", folder)
            self._store.rows("DELETE FROM folders WHERE path = ?", str(folder))
            return
        certificate = ssl.PEM_cert_to_DER_cert((folder / CERTIFICATE).read_text("utf-8"))
        # A service that has not read the folder anew does not know what is in it.
        trusts = b"" if stale else digest_of(_text(folder / AUTHORITIES))
        new = self._new(folder, self._authority.renew(certificate, trusts, now_s))
        if new:
            # Noted first: a reload that a crash prevents is made up for.
            self._store.rows("UPDATE folders SET stale = 1 WHERE path = ?", str(folder))
            for name, text in new.items():
                replace_file(folder / name, text)
        if new or stale:
            _reload(reload)
            self._store.rows("UPDATE folders SET stale = 0 WHERE path = ?", str(folder))
            self._refresh(folder, reload, now_s, stale=False)

    def _new(self, folder: Path, granted: Granted) -> dict[str, str]:
        """The files that differ, in the order in which they are to be written."""
        texts = {
            REVOKED: granted.revoked,
            AUTHORITIES: granted.authorities,
            RENEWAL: self._store.setting("url") or "",
            CERTIFICATE: granted.certificate,
        }
        return {name: text for name, text in texts.items() if text and _text(folder / name) != text}


def _text(path: Path) -> str:
    return path.read_text("utf-8", "replace") if path.exists() else ""


def _reload(command: str) -> None:
    """RetryError when it fails."""
    if not command:
        return
    try:
        done = subprocess.run(
            shlex.split(command),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=RELOAD_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise RetryError(f"its reload command `{command}` failed: {error}") from None
    if done.returncode != 0:
        raise RetryError(f"its reload command `{command}` ended with {done.returncode}: {done.stderr.strip()[-500:]}")
    log.info("reloaded: %s", command)


def check_reload(command: str) -> str:
    """`command`, if it can be cut into words; SettingsError otherwise."""
    try:
        shlex.split(command)
    except ValueError as error:
        raise SettingsError(f"the reload command `{command}` cannot be read: {error}") from None
    return command
