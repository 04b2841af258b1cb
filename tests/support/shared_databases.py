"""A pytest plugin that lets the tests of a process share DuckDB instances, since a new one takes 44 ms of CPU time.

An instance may open only the files of one lake, and almost every test has a lake of its own. Here it may open pytest's
whole temporary folder instead. Child processes keep the product's behaviour.
"""

import sys

import pytest

_SHARING = ("tests/component/", "tests/property/", "tests/unit/")
_NOT_SHARING = (
    # These test the confinement and the cache themselves.
    "tests/component/lake/query/",
    "tests/unit/lake/query/",
    # These change files, of which an instance remembers the footers.
    "tests/component/lake/damage/",
    "tests/component/lake/doctor/",
    "tests/component/lake/repair/",
)
_CACHED_DATABASES_MAX = 32


@pytest.fixture(scope="module", autouse=True)
def _share_databases(request, tmp_path_factory):
    name = request.node.nodeid
    if not name.startswith(_SHARING) or name.startswith(_NOT_SHARING) or "lake" not in sys.modules:
        yield
        return

    from lake.query import connection_cache, engine, instance_setup

    base = str(tmp_path_factory.getbasetemp())
    list_own_roots = instance_setup.list_table_roots

    def list_table_roots(relations):
        return tuple(sorted({base if root.startswith(f"{base}/") else root for root in list_own_roots(relations)}))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(instance_setup, "list_table_roots", list_table_roots)
        patch.setattr(engine, "list_table_roots", list_table_roots)
        patch.setattr(connection_cache, "CACHED_DATABASES_MAX", _CACHED_DATABASES_MAX)
        yield
