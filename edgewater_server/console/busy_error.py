"""The error of a request that cannot have its turn."""

from edgewater.errors import RetryError


class BusyError(RetryError):
    """The console is busy with other requests. Limited viewers see the message, so it names no user, device or file."""
