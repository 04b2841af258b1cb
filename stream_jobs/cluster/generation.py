"""The files in which a first host remembers its generation, and that another has replaced it.

    DIR/cluster/generation.json   the generation; a first host that was never restored has no such file
    DIR/cluster/replaced          exists once this host has seen a later generation, and keeps `up` from starting

A generation lists a random id for each replacement of the first host. A counter would not do, because a lake that is
restored from a backup counts again from an earlier number. `lake_generation.py` compares it with the lake's.
"""

import os
import secrets
from pathlib import Path

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder

from .hosts import CLUSTER_FOLDER, DIRECTORY_VARIABLE, FIRST_HOST, read_host_name

GENERATION_FILE = Path(CLUSTER_FOLDER, "generation.json")
REPLACED_FILE = Path(CLUSTER_FOLDER, "replaced")


class Generation(msgspec.Struct, frozen=True, omit_defaults=True):
    """`claim` is the id of a host that is to succeed whichever generation it finds in the lake."""

    ids: tuple[str, ...] = ()
    claim: str = ""

    def continues(self, other: Generation) -> bool:
        """Return True if `other` is this generation or one that it has replaced."""
        return self.ids[: len(other.ids)] == other.ids

    def succeed(self, stored: Generation) -> Generation:
        """Return the generation that this claim leads to. Another process of the host may have stored it already."""
        ids = (*stored.ids, self.claim)
        return Generation(ids[: ids.index(self.claim) + 1])


class ReplacedError(StopError):
    """Another machine or folder has become the cluster's first host."""

    def __init__(self, directory: Path) -> None:
        super().__init__(
            "this first host has been replaced by one that was restored from a backup, so it stops; disable its "
            "service. It keeps its journals, because the backup may have the same messages. To make it the first host "
            f"again, stop the other one, delete {directory / REPLACED_FILE}, and start `up` under the first host's "
            "address; then repeat the revocations, passwords, joins and deployments that were made on the other"
        )


def has_generation(directory: Path) -> bool:
    """Return True for the folder of a first host that is in a cluster, has been, or was restored beside a bucket."""
    return (directory / CLUSTER_FOLDER).is_dir() and read_host_name(directory) == FIRST_HOST


def get_first_host_directory() -> Path | None:
    """Return the data folder of the `up` that has started this process, if it has a generation."""
    directory = os.environ.get(DIRECTORY_VARIABLE)
    return Path(directory) if directory and has_generation(Path(directory)) else None


def decode_generation(content: bytes) -> Generation:
    return msgspec.json.decode(content, type=prepare_type(Generation)) if content else Generation()


def read_generation(directory: Path) -> Generation:
    """Return the folder's generation. A damaged file counts as the oldest, so that it cannot stop another host."""
    try:
        return decode_generation((directory / GENERATION_FILE).read_bytes())
    except (FileNotFoundError, *DECODE_ERRORS):
        return Generation()


def write_generation(directory: Path, generation: Generation) -> None:
    make_folder(directory / CLUSTER_FOLDER)
    with open_replacement(directory / GENERATION_FILE, Sync.FILE_AND_FOLDER) as file:
        file.write(msgspec.json.encode(generation))


def claim_generation(directory: Path) -> None:
    """Make the folder's next `up` replace the cluster's first host."""
    write_generation(directory, Generation(claim=secrets.token_hex(8)))


def mark_replaced(directory: Path) -> None:
    """Keep `up` from starting. The claim takes effect only once the operator has deleted the mark."""
    with open_replacement(directory / REPLACED_FILE, Sync.FILE_AND_FOLDER) as file:
        file.write(f"{ReplacedError(directory)}\n".encode(errors="backslashreplace"))
    claim_generation(directory)


def is_replaced(directory: Path) -> bool:
    return (directory / REPLACED_FILE).exists()


def check_not_replaced(directory: Path) -> None:
    if is_replaced(directory):
        raise ReplacedError(directory)
