"""The SQLSTATE of an error does not depend on its wording."""

import pytest

from edgewater.errors import RejectError
from edgewater_server.console.postgres.errors import add_sqlstate
from lake.query.errors import NotOneSelectError, UnknownFunctionError, UnknownTableError


@pytest.mark.parametrize(
    ("error", "sqlstate"),
    [
        (UnknownTableError("any text", "pumps"), "42P01"),
        (UnknownFunctionError("any text"), "42883"),
        (NotOneSelectError("any text"), "0A000"),
        (RejectError("the query failed: there is no table for two"), "42000"),
    ],
)
def test_sqlstate_follows_from_the_type_of_the_error(error, sqlstate):
    assert add_sqlstate(error).sqlstate == sqlstate
