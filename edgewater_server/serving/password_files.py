"""Read and write password files, and hash their passwords with scrypt.

The console's users and the MQTT users are each stored in such a file. A line has a user's name and two more fields,
separated by spaces. A hash is written as `scrypt$SALT$HASH`, in base64. It does not include the cost, so the cost of a
file can never change.

Guarantees: a file is replaced atomically and durably, and only its owner can read it. Changes that are made inside
`lock_password_file` do not overwrite each other.

Limits: hashing a password takes 16 MiB.
"""

import base64
import hashlib
import hmac
import os
import re
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from edgewater.errors import RetryError, StopError
from edgewater.system.files.file_locks import HAS_LOCKS, try_lock
from edgewater.tls.identity_files import replace_file

LOCK_TIMEOUT_S = 30.0
_LOCK_POLL_INTERVAL_S = 0.02
_SALT_BYTES = 12
_HASH = re.compile(r"scrypt\$[A-Za-z0-9+/]{16}\$[A-Za-z0-9+/]{43}=")
_SCRYPT_MEMORY = {"n": 2**14, "r": 8}
UNMATCHABLE_HASH = f"scrypt${base64.b64encode(bytes(_SALT_BYTES)).decode()}$"
"""No password matches this hash, but checking one against it takes the usual time."""


@contextmanager
def lock_password_file(file: Path) -> Iterator[None]:
    """Keep other writers out while the block reads and replaces `file`. Raise RetryError after LOCK_TIMEOUT_S."""
    if not HAS_LOCKS or not file.parent.is_dir():
        yield
        return

    # The lock is on the folder, because the file is replaced and a lock file made by root would keep its owner out.
    descriptor = os.open(file.parent, os.O_RDONLY)
    try:
        deadline_s = time.monotonic() + LOCK_TIMEOUT_S
        while not try_lock(descriptor):
            if time.monotonic() >= deadline_s:
                raise RetryError(f"another process has locked {file.parent} for {LOCK_TIMEOUT_S:g} s; try again")
            time.sleep(_LOCK_POLL_INTERVAL_S)
        yield
    finally:
        os.close(descriptor)


def read_password_file(
    file: Path, problem: str, is_valid: Callable[[str, str], bool] | None = None
) -> dict[str, tuple[str, str]]:
    """Return each user's two fields by name, or {} if the file is missing.

    Raises:
        StopError: The file is unreadable, or a line is malformed or fails `is_valid`. For a line, the message is its
            location followed by `problem`.
    """
    try:
        lines = file.read_text("utf-8-sig").splitlines()
    except FileNotFoundError:
        return {}
    except (OSError, UnicodeDecodeError) as error:
        raise StopError(f"{file} cannot be read: {error}") from None
    users = {}
    for number, line in enumerate(lines, 1):
        name, *fields = line.split(" ")
        if len(fields) != 2 or (is_valid is not None and not is_valid(*fields)):
            raise StopError(f"{file}:{number} {problem}")
        users[name] = (fields[0], fields[1])
    return users


def write_password_file(file: Path, users: Mapping[str, tuple[str, str]]) -> None:
    """Replace the file. If root writes it, the folder's owner becomes its owner."""
    text = "".join(f"{name} {first} {second}\n" for name, (first, second) in sorted(users.items()))
    replace_file(file, text, private=True)


def generate_salt() -> bytes:
    """Return a new random salt."""
    return secrets.token_bytes(_SALT_BYTES)


def hash_password(password: str, cost: int) -> str:
    """Hash `password` with a new salt. The time taken is proportional to `cost`, which is scrypt's parameter `p`."""
    return _hash_with_salt(password, generate_salt(), cost)


def is_password_hash(text: str) -> bool:
    """Return True if `text` has the form that `hash_password` returns."""
    return _HASH.fullmatch(text) is not None


def password_matches(password: str, stored_hash: str, cost: int) -> bool:
    """Return True if `stored_hash` was made from `password` with this `cost`."""
    salt = base64.b64decode(stored_hash.split("$")[1])
    return hmac.compare_digest(_hash_with_salt(password, salt, cost), stored_hash)


def _hash_with_salt(password: str, salt: bytes, cost: int) -> str:
    digest = hashlib.scrypt(password.encode("utf-8", "surrogatepass"), salt=salt, **_SCRYPT_MEMORY, p=cost, dklen=32)
    return f"scrypt${base64.b64encode(salt).decode()}${base64.b64encode(digest).decode()}"
