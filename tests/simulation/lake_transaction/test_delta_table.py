"""Check that the simulated Delta table behaves like the real one.

It is the only part of the model that replaces a library, so each test runs against both.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from deltalake import CommitProperties, DeltaTable, PostCommitHookProperties, Schema, Transaction
from deltalake.exceptions import CommitFailedError, DeltaError, TableNotFoundError
from deltalake.transaction import AddAction, RemoveAction

from tests.simulation.lake_transaction.delta_table import SimulatedDeltaTable
from tests.simulation.lake_transaction.operations import Channel, Operation
from tests.simulation.lake_transaction.storage import Location
from tests.simulation.lake_transaction.world import World, WorldKind

FOLDER = "tables/t"
SCHEMA = pa.schema([("row", pa.string())])
HOOKS = PostCommitHookProperties(create_checkpoint=False, cleanup_expired_logs=False)


class Real:
    """deltalake, in a folder."""

    def __init__(self, root: Path) -> None:
        self.location = str(root / FOLDER)
        self.open: Callable[..., Any] = DeltaTable

    def damage(self, version: int, content: bytes | None) -> None:
        """Cut a version short, or take it away."""
        path = Path(self.location) / "_delta_log" / f"{version:020d}.json"
        path.unlink() if content is None else path.write_bytes(content)


class Simulated:
    """The model's, in a world of its own; without checks, since the transactions here are nobody's."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.world = World(WorldKind(power=True))
        monkeypatch.setattr("tests.simulation.lake_transaction.checks.committed", lambda *arguments: None)

        def live(operation: Operation) -> Any:
            return self.world.perform("t", operation)

        self.location = Location.of(FOLDER, Channel([], live, "t", directory=True))
        self.open: Callable[..., Any] = SimulatedDeltaTable

    def damage(self, version: int, content: bytes | None) -> None:
        """Cut a version short, or take it away."""
        path = f"{FOLDER}/_delta_log/{version:020d}.json"
        if content is None:
            self.world.perform("t", ("delete", path))
        else:
            self.world.cut_short(path)


@pytest.fixture(params=["real", "simulated"])
def tables(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Real | Simulated:
    """A place for a table, of both kinds."""
    return Real(tmp_path) if request.param == "real" else Simulated(monkeypatch)


def _commit(
    handle: Any, application: str, number: int, adds: tuple[str, ...] = (), removes: tuple[str, ...] = ()
) -> None:
    handle.create_write_transaction(
        [
            *(AddAction(path, 1, {}, 1, True, '{"numRecords":1}') for path in adds),
            *(RemoveAction(path, True, 1, 1, {}) for path in removes),
        ],
        mode="append",
        schema=handle.schema(),
        commit_properties=CommitProperties(app_transactions=[Transaction(application, number)]),
        post_commithook_properties=HOOKS,
    )


def _files(tables: Real | Simulated) -> set[str]:
    handle = tables.open(tables.location)
    if isinstance(tables, Real):
        return set(pa.table(handle.get_add_actions(flatten=True))["path"].to_pylist())
    return set(handle.files())


def _made(tables: Real | Simulated) -> Any:
    return tables.open.create(tables.location, SCHEMA, mode="ignore", configuration=None)  # type: ignore[attr-defined]  # both have it


def test_missing_table_or_version_is_reported_and_creation_is_idempotent(tables: Real | Simulated) -> None:
    with pytest.raises(TableNotFoundError):
        tables.open(tables.location)
    assert _made(tables).version() == 0
    assert _made(tables).version() == 0
    assert tables.open(tables.location).version() == 0
    with pytest.raises(DeltaError):
        tables.open(tables.location, version=7)


def test_handle_sees_even_its_own_commits_only_after_an_update(tables: Real | Simulated) -> None:
    handle = _made(tables)
    _commit(handle, "lake", 3, ("x",))
    assert (handle.version(), handle.transaction_version("lake")) == (0, None)
    handle.update_incremental()
    assert (handle.version(), handle.transaction_version("lake")) == (1, 3)
    assert tables.open(tables.location, version=0).transaction_version("lake") is None


def test_commit_from_a_stale_handle_of_the_same_application_is_rejected(tables: Real | Simulated) -> None:
    first, second = _made(tables), tables.open(tables.location)
    _commit(first, "lake", 3, ("x",))
    with pytest.raises(CommitFailedError):
        _commit(second, "lake", 4, ("y",))
    _commit(tables.open(tables.location), "lake", 1, ("z",))
    assert tables.open(tables.location).transaction_version("lake") == 1
    assert _files(tables) == {"x", "z"}


def test_commit_from_a_stale_handle_of_another_application_succeeds(tables: Real | Simulated) -> None:
    first, second = _made(tables), tables.open(tables.location)
    _commit(first, "lake", 3, ("x",))
    _commit(second, "other", 4, ("y",))
    opened = tables.open(tables.location)
    assert (opened.version(), opened.transaction_version("lake"), opened.transaction_version("other")) == (2, 3, 4)
    assert _files(tables) == {"x", "y"}


def test_file_added_again_is_live_once_even_after_removal(tables: Real | Simulated) -> None:
    """This is why a transaction must never be applied twice."""
    _commit(_made(tables), "lake", 1, ("x",))
    _commit(tables.open(tables.location), "lake", 1, ("x",))
    assert _files(tables) == {"x"}
    _commit(tables.open(tables.location), "lake", 2, ("y",), ("x",))
    assert _files(tables) == {"y"}
    _commit(tables.open(tables.location), "lake", 1, ("x",))
    assert _files(tables) == {"x", "y"}


def test_adding_columns_makes_commits_from_older_handles_fail(tables: Real | Simulated) -> None:
    first, second = _made(tables), tables.open(tables.location)
    field = Schema.from_arrow(pa.schema([("unit", pa.string())])).fields[0]
    first.alter.add_columns([field], post_commithook_properties=HOOKS)
    with pytest.raises(CommitFailedError):
        second.alter.add_columns([field], post_commithook_properties=HOOKS)
    with pytest.raises(CommitFailedError):
        _commit(second, "lake", 1, ("x",))
    opened = tables.open(tables.location)
    assert [field.name for field in opened.schema().fields] == ["row", "unit"]


def test_changing_properties_makes_commits_from_older_handles_fail(tables: Real | Simulated) -> None:
    first, second = _made(tables), tables.open(tables.location)
    first.alter.set_table_properties({"delta.dataSkippingStatsColumns": "row"}, post_commithook_properties=HOOKS)
    with pytest.raises(CommitFailedError):
        _commit(second, "lake", 1, ("x",))
    assert tables.open(tables.location).metadata().configuration["delta.dataSkippingStatsColumns"] == "row"


def test_second_removal_of_the_same_file_is_rejected(tables: Real | Simulated) -> None:
    _commit(_made(tables), "lake", 1, ("x",))
    first, second = tables.open(tables.location), tables.open(tables.location)
    _commit(first, "lake", 2, ("y",), ("x",))
    with pytest.raises(CommitFailedError):
        _commit(second, "other", 2, ("z",), ("x",))


def test_empty_log_file_reads_as_no_change_and_missing_one_breaks_later_versions(tables: Real | Simulated) -> None:
    handle = _made(tables)
    for number in (1, 2, 3):
        _commit(handle, "lake", number, (f"f{number}",))
        handle.update_incremental()
    tables.damage(2, b"")
    opened = tables.open(tables.location)
    assert (opened.version(), opened.transaction_version("lake")) == (3, 3)
    assert _files(tables) == {"f1", "f3"}
    tables.damage(2, None)
    with pytest.raises(DeltaError):
        tables.open(tables.location)
    assert tables.open(tables.location, version=1).version() == 1


def test_table_with_an_empty_first_version_is_unreadable(tables: Real | Simulated) -> None:
    _commit(_made(tables), "lake", 1, ("x",))
    tables.damage(0, b"")
    for version in (None, 1):
        with pytest.raises(DeltaError):
            tables.open(tables.location, version=version)
