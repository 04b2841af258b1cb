"""Give an installation its client certificate, either from the CA or from a folder.

The certificate is requested before anything else is installed, on a copy of the identity in a scratch folder. A later
step moves the result into place.

Guarantees: if the server is the wrong one or refuses the token, no file has changed. A new key that the CA may have
registered stays in the scratch folder until it is installed, because the token or the name cannot be used for another.
"""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

from edge_agent.enrollment.client import enroll, join, renew
from edge_agent.enrollment.standby_brokers import store_joined_broker
from edgewater.errors import RetryError, SettingsError, StopError
from edgewater.system.files.durable_folders import make_folder
from edgewater.tls.http_proxy import HttpProxy
from edgewater.tls.identity import read_certificate_info
from edgewater.tls.identity_files import (
    ALLOWED_SERVERS,
    AUTHORITIES,
    CERTIFICATE,
    JOINED,
    KEY,
    NEXT,
    PROXY,
    RENEWAL,
    REVOKED,
    STANDBY_BROKERS,
    install_staged_identity,
    replace_file,
)
from edgewater.tls.join_token import JoinToken

from .doctor_probes import certificate_days_left
from .paths import InstallLayout
from .steps import FileOwner, create_owned_folder, write_file

_IDENTITY_FILES = (REVOKED, AUTHORITIES, RENEWAL, KEY, CERTIFICATE)
"""The certificate is last, because it marks a staged identity as complete."""
_OPTIONAL_FILES = (PROXY, JOINED, STANDBY_BROKERS)
_UNCHANGED = "Nothing was installed or changed on this machine"


def request_with_join_token(layout: InstallLayout, joining: JoinToken, device: str, proxy: HttpProxy | None) -> None:
    """Join, unless the installed certificate is for `device` and of that CA. Errors are as for `client.enroll`."""
    installed = layout.resolve(layout.identity)
    with _open_scratch_identity(layout, device) as scratch:
        name = join(joining, scratch, device, proxy).name

        has_new_address = _read_file(installed / RENEWAL).partition("\n")[0] != joining.token.url
        if has_new_address and not _has_new_key(scratch, installed):
            # A device that has joined before need not ask the server, so a wrong address would go unnoticed.
            renew(scratch, proxy)

        _check_name(name, device)


def request_with_token(layout: InstallLayout, token: str, device: str, proxy: HttpProxy | None) -> None:
    """Enroll, unless a valid certificate is installed: a token works only once, and this may be a second attempt."""
    installed = layout.resolve(layout.identity)
    if read_certificate_name(installed) == device and certificate_days_left(installed) > 0:
        print(f"  a valid certificate exists; `edgewater agent enroll TOKEN --identity {installed}` replaces it")
        shutil.rmtree(layout.resolve(layout.scratch_identity), ignore_errors=True)
        return

    with _open_scratch_identity(layout, device) as scratch:
        name = enroll(token, scratch, proxy).name
        store_joined_broker(scratch, "")
        _check_name(name, device)


def _check_name(name: str, device: str) -> None:
    if name != device:
        raise StopError(
            f"the token was made for {name}, not for {device}; run this command again with "
            f"--device {name}, or with a token of `edgewater enroll {device}`"
        )


def read_certificate_name(folder: Path) -> str:
    """Return the name in the folder's certificate, or "" if it has none that can be read."""
    try:
        return read_certificate_info(folder).name
    except (SettingsError, PermissionError):
        return ""


@contextlib.contextmanager
def _open_scratch_identity(layout: InstallLayout, device: str) -> Iterator[Path]:
    """Provide the scratch folder. After an error, remove it unless it has a key that the CA may know."""
    installed = layout.resolve(layout.identity)
    scratch = layout.resolve(layout.scratch_identity)
    new_parents = [folder for folder in scratch.parents if not folder.exists()]

    install_staged_identity(installed)
    if read_certificate_name(installed) == device and read_certificate_name(scratch) not in ("", device):
        shutil.rmtree(scratch)  # The user has given up a change of the name.

    had_unanswered_request = (scratch / NEXT / KEY).exists()
    if not (had_unanswered_request or _has_new_key(scratch, installed)):
        _copy_to_scratch(installed, scratch)

    try:
        with _hide_other_enrollment(scratch, device):
            yield scratch
    except (RetryError, StopError) as error:
        may_retry = isinstance(error, RetryError)
        has_unanswered_request = (scratch / NEXT / KEY).exists() if may_retry else had_unanswered_request
        if not (has_unanswered_request or _has_new_key(scratch, installed)):
            shutil.rmtree(scratch)
            for folder in new_parents:
                folder.rmdir()

        error_type = RetryError if may_retry else StopError
        raise error_type(f"{error}. {_UNCHANGED}") from None


@contextlib.contextmanager
def _hide_other_enrollment(scratch: Path, device: str) -> Iterator[None]:
    """Make the CA's client enroll with a new key, instead of renewing a certificate that is not for `device`."""
    origin = _read_file(scratch / RENEWAL)
    if read_certificate_name(scratch) != device:
        (scratch / RENEWAL).unlink(missing_ok=True)

    try:
        yield
    finally:
        if origin and not (scratch / RENEWAL).exists():
            replace_file(scratch / RENEWAL, origin)


def _copy_to_scratch(installed: Path, scratch: Path) -> None:
    shutil.rmtree(scratch, ignore_errors=True)
    make_folder(scratch)
    scratch.chmod(0o700)
    for name in (ALLOWED_SERVERS, STANDBY_BROKERS, *_IDENTITY_FILES):
        if (installed / name).is_file() and not (installed / name).is_symlink():
            replace_file(scratch / name, _read_file(installed / name))


def _read_file(path: Path) -> str:
    """Return the text, or "" if there is none. Root must not follow a link that the agent's user may have made."""
    if path.is_symlink() or not path.is_file():
        return ""
    return path.read_text("utf-8", "replace")


def _has_new_key(scratch: Path, installed: Path) -> bool:
    return (scratch / CERTIFICATE).exists() and _read_file(scratch / KEY) not in ("", _read_file(installed / KEY))


def install_requested_certificate(layout: InstallLayout, owner: FileOwner | None) -> None:
    """Move the key and the certificate from the scratch folder into the identity folder, both or neither."""
    installed = layout.resolve(layout.identity)
    scratch = layout.resolve(layout.scratch_identity)
    if not (scratch / CERTIFICATE).exists():
        return

    staging = installed / NEXT
    create_owned_folder(staging, 0o700, owner)
    for name in _IDENTITY_FILES:
        if (scratch / name).exists():
            replace_file(staging / name, _read_file(scratch / name))
    install_staged_identity(installed)

    for name in _OPTIONAL_FILES:
        if (scratch / name).exists():
            replace_file(installed / name, _read_file(scratch / name), private=name == PROXY)
        else:
            (installed / name).unlink(missing_ok=True)
    shutil.rmtree(scratch)


def copy_identity(source: Path, folder: Path, owner: FileOwner | None) -> None:
    """Copy the files of `--identity`."""
    for path in sorted(source.iterdir()):
        if path.is_file() and not path.name.startswith("."):
            write_file(folder / path.name, path.read_text("utf-8"), 0o600, owner)
