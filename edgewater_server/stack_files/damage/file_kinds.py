"""The files of a data folder that have no checksums of their own, and what damage to each of them means."""

import enum
import json
import sqlite3
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import RejectError, StopError
from edgewater.protocol.names import check_device

AGENT_SPOOLS = "agent/*/spool.sqlite"


class Response(enum.Enum):
    """What `edgewater up` does about a damaged file."""

    STOP = enum.auto()
    """It does not start, because using the file could lose data or lock devices out."""
    REPORT = enum.auto()
    """It starts, and `status` names the file until it is repaired."""
    RECREATE = enum.auto()
    """It sets the file aside, and writes a new one."""
    REISSUE = enum.auto()
    """It sets the file's folder aside, and issues a new certificate."""


@dataclass(frozen=True)
class FileKind:
    pattern: str
    response: Response
    loss: str
    """The consequence of going on without the file."""
    is_well_formed: Callable[[Path], bool] = lambda _: True
    may_be_deleted: bool = False
    """Whether users delete the file on purpose, so that its absence is only worth a warning."""
    is_large: bool = False
    """Whether reading the file would delay a start. Its own program notices damage, and a repair checks it too."""


def is_sound_database(path: Path) -> bool:
    """Return False if SQLite finds the database damaged. Raise StopError if it is locked or cannot be opened."""
    try:
        # This is not a read-only connection, which could not roll back the journal of a killed process.
        with closing(sqlite3.connect(path)) as database:
            return bool(database.execute("PRAGMA integrity_check(1)").fetchone() == ("ok",))
    except sqlite3.DatabaseError as error:
        primary_code = error.sqlite_errorcode & 0xFF
        if primary_code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR):
            return False
        raise StopError(f"{path} cannot be checked: {error}; check its owner and the disk") from error
    except UnicodeDecodeError:
        return False  # SQLite's message quotes a damaged schema.


def _is_complete_pem(path: Path) -> bool:
    return path.read_bytes().rstrip().endswith(b"-----")


def _is_json(path: Path) -> bool:
    try:
        json.loads(path.read_bytes())
    except ValueError:
        return False
    return True


def _is_device_name(path: Path) -> bool:
    line = path.read_text("utf-8", "replace")
    try:
        check_device(line.strip())
    except RejectError:
        return False
    return line.endswith("\n")  # Otherwise the name may have been cut short.


def _is_password_file(path: Path) -> bool:
    from edgewater_server.serving.password_files import read_password_file

    try:
        # Each line ends with a hash in padded Base64.
        read_password_file(path, "is malformed", lambda _, last_field: last_field.endswith("="))
    except StopError:
        return False
    return True


_NEW_CERTIFICATE = "a new certificate is issued"
FILE_KINDS = (
    FileKind("log/catalog.sqlite", Response.STOP, "it is built again from the log's folders", is_sound_database),
    FileKind(
        "log/offsets.sqlite",
        Response.STOP,
        "your own Kafka consumers lose their committed offsets; Edgewater's workers do not need them",
        is_sound_database,
        may_be_deleted=True,
    ),
    FileKind(
        "ca/authority.sqlite",
        Response.STOP,
        "a new CA is created, and every device and login must be enrolled again",
        is_sound_database,
    ),
    FileKind(
        "ca/passwords",
        Response.REPORT,
        "devices with passwords need new ones (`edgewater enroll NAME --password`)",
        _is_password_file,
    ),
    FileKind(
        "controller/controller.sqlite",
        Response.REPORT,
        "devices keep what they run, but you must deploy and set values and secrets again",
        is_sound_database,
    ),
    FileKind(
        "console-users",
        Response.REPORT,
        "the console's users must be added again (`edgewater console password NAME`)",
        _is_password_file,
        may_be_deleted=True,
    ),
    FileKind(
        "console-limited-users",
        Response.REPORT,
        "limited viewers must be added again (`edgewater console password NAME --devices SELECTOR`)",
        _is_password_file,
        may_be_deleted=True,
    ),
    FileKind(
        "ports.json", Response.STOP, "ports are chosen again, and clients may need them", _is_json, may_be_deleted=True
    ),
    FileKind(
        "device-name",
        Response.STOP,
        "the local agent gets the name that its spool has",
        _is_device_name,
        may_be_deleted=True,
    ),
    FileKind(
        "cluster/host-name",
        Response.STOP,
        "this folder is no longer a further host's, unless you write the host's name into that file again",
        _is_device_name,
    ),
    FileKind("hostname", Response.STOP, "the local agent gets this container's name", may_be_deleted=True),
    FileKind(
        AGENT_SPOOLS,
        Response.REPORT,
        "rows that the agent had not sent are lost",
        is_sound_database,
        may_be_deleted=True,
        is_large=True,
    ),
    FileKind(
        "import/devices/*/spool.sqlite",
        Response.REPORT,
        "an unfinished import lacks the rows that it had not sent; undo it and import again",
        is_sound_database,
        may_be_deleted=True,
        is_large=True,
    ),
    FileKind(
        "import/imports.sqlite",
        Response.REPORT,
        "earlier imports cannot be listed or undone, and importing their files again may store rows twice",
        is_sound_database,
        may_be_deleted=True,
        is_large=True,
    ),
    FileKind(
        "alarm-destinations.json",
        Response.RECREATE,
        "it is written again from the settings",
        _is_json,
        may_be_deleted=True,
    ),
    FileKind("broker/*.pem", Response.REISSUE, _NEW_CERTIFICATE, _is_complete_pem),
    FileKind("cluster/bridge/*.pem", Response.REISSUE, _NEW_CERTIFICATE, _is_complete_pem),
    FileKind("cluster/controller/*.pem", Response.REISSUE, _NEW_CERTIFICATE, _is_complete_pem),
    FileKind("cluster/gateway/*.pem", Response.REISSUE, _NEW_CERTIFICATE, _is_complete_pem),
    FileKind("console/*.pem", Response.REISSUE, _NEW_CERTIFICATE, _is_complete_pem),
    FileKind("identities/console/*.pem", Response.REISSUE, _NEW_CERTIFICATE, _is_complete_pem),
    FileKind("identities/controller/*.pem", Response.REISSUE, _NEW_CERTIFICATE, _is_complete_pem),
    FileKind("identities/local/*.pem", Response.REISSUE, _NEW_CERTIFICATE, _is_complete_pem),
)
