"""Name the ways in which single sign-on can fail."""

from enum import StrEnum


class Problem(StrEnum):
    """The sign-in page has a text for each of these, so that a link cannot make it show any other."""

    DENIED = "denied"
    EXPIRED = "expired"
    PROVIDER = "provider"
    SERVER = "server"
    SESSION_REMAINS = "session-remains"
    UNLISTED = "unlisted"
    UNVERIFIED = "unverified"


class SignOnError(Exception):
    """The browser is told only the `problem`. The message is for the log."""

    def __init__(self, problem: Problem, message: str) -> None:
        super().__init__(message)
        self.problem = problem
