"""Errors with the five-character codes (SQLSTATE) by which PostgreSQL's clients tell them apart."""

from edgewater.errors import EdgewaterError, LimitError, RejectError, RetryError
from lake.query.errors import (
    NotOneSelectError,
    QueryTimeoutError,
    QueryTooLargeError,
    UnknownColumnError,
    UnknownFunctionError,
    UnknownTableError,
)

_CODES_BY_EXACT_CLASS: dict[type[EdgewaterError], str] = {
    UnknownTableError: "42P01",
    UnknownColumnError: "42703",
    UnknownFunctionError: "42883",
    NotOneSelectError: "0A000",
    QueryTimeoutError: "57014",
}
_CODES_BY_DUCKDB_TEXT = {
    "Parser Error": "42601",
    "Permission Error": "42501",
    "Out of Memory Error": "53200",
    "Conversion Error": "22P02",
    "Out of Range Error": "22003",
    "Invalid Input Error: Division by zero": "22012",
    "Invalid Input Error": "22023",
    "Not implemented Error": "0A000",
}
_CODES_BY_CLASS = {
    QueryTooLargeError: "53200",
    LimitError: "54000",
    RetryError: "53000",
    RejectError: "42000",
    EdgewaterError: "55000",
}


class PostgresError(RejectError):
    """A request that is refused with the code `sqlstate`, from appendix A of PostgreSQL's manual.

    `routine` is the function in PostgreSQL's source that raises such an error, for drivers that look at it.
    """

    def __init__(self, sqlstate: str, message: str, routine: str = "") -> None:
        super().__init__(message)
        self.sqlstate = sqlstate
        self.routine = routine


def add_sqlstate(error: EdgewaterError) -> PostgresError:
    """Return `error` with the code that PostgreSQL gives to the most similar error."""
    if isinstance(error, PostgresError):
        return error
    if exact_code := _CODES_BY_EXACT_CLASS.get(type(error)):
        return PostgresError(exact_code, str(error))

    # The cause is DuckDB's error, which starts with its kind.
    cause = str(error.__cause__ or "")
    by_text = (code for start, code in _CODES_BY_DUCKDB_TEXT.items() if cause.startswith(start))
    by_class = (code for kind, code in _CODES_BY_CLASS.items() if isinstance(error, kind))
    return PostgresError(next(by_text, None) or next(by_class), str(error))
