"""How long the console keeps the snapshots of remote lakes. Strings stand in for the snapshots."""

import pytest

from edgewater.errors import RejectError
from edgewater_server.console.sql.kept_snapshots import SNAPSHOTS_MAX, KeptSnapshots


def test_expired_or_released_id_is_an_error() -> None:
    kept = KeptSnapshots()
    first, second = kept.keep("first", "anna", 100, 10), kept.keep("second", "anna", 100, 99)
    assert (kept.get(first, 109), kept.get(second, 109)) == ("first", "second")
    kept.release([second, "unknown"])
    for snapshot_id in (first, second, "unknown"):
        with pytest.raises(RejectError, match=r"expired.*call snapshot\(\) or table\(\) again"):
            kept.get(snapshot_id, 110)


def test_script_displaces_its_own_snapshots_and_not_those_of_notebooks() -> None:
    kept = KeptSnapshots()
    other_user, same_user = kept.keep("ben's", "ben", 0, 100), kept.keep("anna's", "anna", 0, 3600)
    script = [kept.keep("script", "anna", second, 180) for second in range(SNAPSHOTS_MAX)]
    assert [kept.get(one, 99) for one in (other_user, same_user, script[2])] == ["ben's", "anna's", "script"]
    with pytest.raises(RejectError, match="expired"):
        kept.get(script[1], 99)
