"""The error that stops a release."""


class ReleaseError(Exception):
    """The packages must not be published. The message says why."""
