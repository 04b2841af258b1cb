"""Test the transactions of the import store."""

from contextlib import closing
from pathlib import Path

import pytest

from edge_agent.file_import.imports.import_store import ImportStore


def _interrupted(store: ImportStore) -> None:
    with store.transaction() as database:
        database.execute("INSERT INTO about VALUES ('lost', 1)")
        raise KeyboardInterrupt


def test_interrupted_transaction_is_rolled_back_and_the_next_one_commits(tmp_path: Path) -> None:
    with closing(ImportStore(tmp_path)) as store:
        with pytest.raises(KeyboardInterrupt):
            _interrupted(store)
        with store.transaction() as database:
            database.execute("INSERT INTO about VALUES ('kept', 1)")
        names = {name for (name,) in store._database.execute("SELECT name FROM about")}
    assert names == {"id", "kept"}
