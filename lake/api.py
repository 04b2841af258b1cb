"""The public interface of a lake: SQL over snapshots, and transactions that change several tables at once.

Example:
    >>> import tempfile
    >>> import pyarrow as pa
    >>> import edgewater
    >>> folder = tempfile.TemporaryDirectory()
    >>> with edgewater.open(folder.name, create=True) as lake:
    ...     with lake.transaction() as transaction:
    ...         transaction.append("pumps", pa.table({"device": ["p1", "p2"], "bar": [2.5, 4.0]}))
    ...     before = lake.snapshot()
    ...     with lake.transaction() as transaction:
    ...         transaction.delete("pumps", "bar > ?", [3])
    >>> transaction.removed
    {'pumps': 1}
    >>> lake.query("SELECT device, bar FROM pumps").dicts()
    [{'device': 'p1', 'bar': 2.5}]

    A snapshot does not see later transactions:

    >>> before.table("pumps").scan(["bar"], device="p2").dicts()
    [{'bar': 4.0}]
    >>> folder.cleanup()
"""

import os

from edgewater.errors import StopError
from edgewater.settings.project import find_settings_file
from edgewater.system.clock import Clock
from edgewater.system.time_zones import check_timezone
from lake.commits import open_commits
from lake.handle import Lake
from lake.stores.location import is_console_url

__all__ = ["Lake", "open"]


def open(  # noqa: A001 - read as `lake.open`, as in the standard library
    path: str | os.PathLike[str],
    create: bool = False,
    *,
    timezone: str | None = None,
    user: str | None = None,
    password: str | None = None,
    ca: str | os.PathLike[str] | None = None,
    clock: Clock | None = None,
) -> Lake:
    """Open a lake, to query it or to change its tables.

    Args:
        path: The lake's directory, the data directory of `edgewater up` (wherever its lake is),
        `s3://bucket/prefix` for an object store (see docs/operator/hosted.md), or a console's `https://` address,
        which gives a read-only lake (see docs/query.md).
        create: Create an empty lake if there is none.
        timezone: The zone in which queries and transactions read and return times, and begin calendar days, such as
        "Europe/Berlin". The default is the project's zone, which the lake records, or else UTC.
        user: A console user. The default is the variable EDGEWATER_USER.
        password: That user's password. The default is EDGEWATER_PASSWORD.
        ca: A file with the CA of the console's certificate. The default is EDGEWATER_CA, or else this machine's CAs.
        clock: A replacement for the system clock, for tests.

    Raises:
        RejectError: There is no such time zone.
        StopError: There is no lake at `path`, this version cannot read it, or signing in failed.
        RetryError: The storage or the console does not respond.

    Example:
        >>> import tempfile
        >>> import edgewater
        >>> with tempfile.TemporaryDirectory() as folder, edgewater.open(folder, create=True) as lake:
        ...     lake.query("SELECT count(*) AS n FROM readings").dicts()
        [{'n': 0}]
    """
    if timezone is not None:
        timezone = check_timezone(timezone)  # This comes first, so that a mistake creates no lake.
    if isinstance(path, str) and is_console_url(path):
        from lake.remote.address import parse_address
        from lake.remote.api import RemoteLake

        if create:
            raise StopError("a lake cannot be created through a console; leave out create=True")
        return RemoteLake(parse_address(path, user, password, ca, os.environ), timezone)
    if user or password or ca:
        raise StopError("a user, a password and a CA are only for a console; give its address, which begins https://")
    return Lake(open_commits(path, create, clock=clock), timezone, find_settings_file(None, os.fspath(path)))
