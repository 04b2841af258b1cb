"""Make a data folder that of a further host, with the line that `edgewater enroll host:NAME` has printed.

Guarantees: the host's key is saved before the line is used, so an interrupted call can be repeated. Once it has
succeeded, a call with the same line does nothing and needs no CA, so the line may stay in the environment.
"""

from pathlib import Path

from edgewater.errors import DecodeError, StopError
from edgewater.tls.enrollment_messages import EnrollmentToken
from edgewater.tls.identity_files import (
    AUTHORITIES,
    CERTIFICATE,
    NEXT,
    RENEWAL,
    REVOKED,
    install_staged_identity,
    replace_file,
)
from edgewater_server.fleet.ca.database import DATABASE
from edgewater_server.fleet.ca.host_messages import JOIN_PATH, JoinGrant, JoinRequest, hash_text
from stream_jobs.cluster.hosts import FIRST_HOST, HOST_NAME_FILE, HOSTS_FILE, read_host_name

from .ca_client import ask_ca, create_pinned_context
from .host_files import HOST_FOLDER, fetch_host_files, has_all_files, read_text_or_empty, stage_key


def has_used_line(directory: Path, line: str) -> bool:
    """Return True if the data folder has joined with this line."""
    try:
        token = EnrollmentToken.read(line)
    except DecodeError:
        return False
    install_staged_identity(directory / HOST_FOLDER)
    return read_text_or_empty(directory / HOST_FOLDER / RENEWAL) == _format_renewal_file(token)


def _format_renewal_file(token: EnrollmentToken) -> str:
    return f"{token.url}\ntoken {hash_text(token.text())}\n"


def join_cluster(directory: Path, line: str, *, broker_port: int, lake: tuple[str, str]) -> str:
    """Join, store the files of `host_files.py`, and return the host's name.

    `lake` is the id of this host's lake ("" if there is none) and its URL, as `storage.location("")` gives it.

    Raises:
        StopError: The user must fix something.
        RetryError: The CA cannot be reached. The same line can be tried again.
    """
    try:
        token = EnrollmentToken.read(line)
    except DecodeError:
        raise StopError(
            "--join needs the whole line that `edgewater enroll host:NAME --host ADDRESS` prints on the first host; "
            "it starts with edgewater-1-"
        ) from None
    if (directory / "ca" / DATABASE).exists():
        raise StopError(
            f"{directory} has a CA of its own, so it is another stack's data folder or a copy of one; a further host "
            "starts with an empty one, so move it away, or choose another --dir"
        )

    try:
        if not has_used_line(directory, line):
            _redeem(directory, token, broker_port, lake)
        if not has_all_files(directory):
            fetch_host_files(directory, broker_port)
    except OSError as error:
        raise StopError(f"cannot store this host's certificates in {directory}: {error}") from None
    return read_host_name(directory)


def _redeem(directory: Path, token: EnrollmentToken, broker_port: int, lake: tuple[str, str]) -> None:
    context = create_pinned_context(token)
    identity = directory / HOST_FOLDER
    earlier_name = read_host_name(directory)
    request = JoinRequest(
        token.secret, stage_key(identity), broker_port, lake, "" if earlier_name == FIRST_HOST else earlier_name
    )
    grant = ask_ca(context, token.url, JOIN_PATH, request, JoinGrant)

    # A host that joins again has outdated files. Without the list, they are fetched even after an interruption.
    (directory / HOSTS_FILE).unlink(missing_ok=True)
    replace_file(directory / HOST_NAME_FILE, f"{grant.name}\n")
    files = {
        REVOKED: grant.revoked,
        AUTHORITIES: grant.authorities,
        RENEWAL: _format_renewal_file(token),
        CERTIFICATE: grant.certificate,
    }
    for name, text in files.items():
        replace_file(identity / NEXT / name, text, private=name == REVOKED)
    install_staged_identity(identity)
