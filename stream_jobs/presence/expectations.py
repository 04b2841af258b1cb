"""Tell bridges and mappings, which do not read the lake, which devices may be silent, are retired or are deleted.

The file in the run directory is only a copy of what the lake records. Without it, every device is expected.
"""

import logging
from pathlib import Path

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement

EXPECTATIONS_FILE = "devices.expected"

_log = logging.getLogger(__name__)


class Expectations(msgspec.Struct, frozen=True):
    """`expected` says by name whether a device must send, and `default` applies to all others."""

    default: bool = True
    expected: dict[str, bool] = {}
    retired_us: dict[str, int] = {}
    """The time since which each retired device should have sent nothing."""
    deleted_us: dict[str, int] = {}
    """For each pattern of devices whose rows were all deleted, the time up to which sightings are forgotten."""


def write_expectations(run_dir: Path, expectations: Expectations) -> None:
    """Replace the file. Raise OSError on failure."""
    with open_replacement(run_dir / EXPECTATIONS_FILE, Sync.FILE) as file:
        file.write(msgspec.msgpack.encode(expectations))


def read_expectations(run_dir: Path) -> Expectations:
    """Return the contents of the file, or the defaults if it is missing or unreadable."""
    try:
        return msgspec.msgpack.decode((run_dir / EXPECTATIONS_FILE).read_bytes(), type=prepare_type(Expectations))
    except FileNotFoundError:
        return Expectations()
    except (OSError, *DECODE_ERRORS) as error:
        _log.warning("every device counts as expected, because %s cannot be read: %s", EXPECTATIONS_FILE, error)
        return Expectations()
