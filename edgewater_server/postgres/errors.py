"""Errors with the five-character codes (SQLSTATE) by which PostgreSQL's clients tell them apart."""

from __future__ import annotations

from edgewater.errors import RejectError

__all__ = ["PostgresError"]


class PostgresError(RejectError):
    """A request that is refused with the code `sqlstate`, from appendix A of PostgreSQL's manual."""

    def __init__(self, sqlstate: str, message: str) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate
