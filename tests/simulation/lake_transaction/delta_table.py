"""A fake of the parts of deltalake's `DeltaTable` that `lake.tables.delta_handle` uses.

`test_delta_table.py` checks the following behaviour against the real library. A handle stays at the version it loaded
until it is updated, even after its own commits. A commit is rejected if a newer version has the same application ID,
changes the columns or properties, or removes one of the same files. Other commits succeed, and the application's
version number is not checked. An empty log file is a version without changes, unless it is the first. A missing version
makes all later versions unreadable.
"""

import functools
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, Self

import pyarrow as pa
from deltalake import Schema
from deltalake.exceptions import CommitFailedError, DeltaError, TableNotFoundError
from deltalake.table import ProtocolVersions

from lake.tables.schema import arrow_schema
from lake.transaction_log.records import Column

from .operations import FAILED, LOST, RETRIED
from .storage import Location


@dataclass(frozen=True)
class TableState:
    """A table at a version: the applications' numbers, the live files, the columns and the properties."""

    version: int
    applications: tuple[tuple[str, int], ...]
    files: tuple[str, ...]
    columns: tuple[tuple[str, str], ...]
    properties: tuple[tuple[str, str], ...]


def commit_content(
    adds: Sequence[str] = (),
    removes: Sequence[str] = (),
    application: tuple[str, int] | None = None,
    columns: Sequence[tuple[str, str]] | None = None,
    properties: Mapping[str, str] | None = None,
) -> bytes:
    """The bytes of one version's file: one line of JSON without a newline, as Delta logs have."""
    content = {"add": list(adds), "remove": list(removes), "application": application, "columns": columns}
    return json.dumps(content | ({"properties": properties} if properties else {})).encode()


@functools.cache
def _parsed(content: bytes) -> dict[str, Any]:
    if not content:  # cut short by a power loss: deltalake reads nothing from it, without an error
        content = commit_content()
    lines = [json.loads(line) for line in content.splitlines()]
    return _plain(lines) if "commitInfo" in lines[0] else dict(lines[0])


def _plain(actions: list[dict[str, Any]]) -> dict[str, Any]:
    """What `lake.tables.delta_commit_file` has written, without deltalake."""
    by_kind: dict[str, list[dict[str, Any]]] = {}
    for action in actions:
        ((kind, value),) = action.items()
        by_kind.setdefault(kind, []).append(value)
    (application,) = by_kind["txn"]
    return {
        "add": [file["path"] for file in by_kind.get("add", ())],
        "remove": [file["path"] for file in by_kind.get("remove", ())],
        "application": [application["appId"], application["version"]],
        "columns": None,
    }


def added_by(content: bytes) -> list[str]:
    """The files that a version's file adds."""
    added: list[str] = _parsed(content)["add"]
    return added


@functools.cache
def state_of(commits: tuple[bytes, ...]) -> TableState:
    """The table after `commits`, oldest first."""
    applications: dict[str, int] = {}
    files: dict[str, None] = {}
    columns: tuple[tuple[str, str], ...] = ()
    properties: dict[str, str] = {}
    for content in commits:
        commit = _parsed(content)
        properties |= commit.get("properties", {})
        files.update(dict.fromkeys(commit["add"]))
        for path in commit["remove"]:
            files.pop(path, None)
        if commit["application"]:
            applications[commit["application"][0]] = commit["application"][1]
        if commit["columns"] is not None:
            columns = tuple((name, kind) for name, kind in commit["columns"])
    return TableState(len(commits) - 1, tuple(applications.items()), tuple(files), columns, tuple(properties.items()))


def conflicts(content: bytes, others: Sequence[bytes]) -> bool:
    """Whether a commit is refused because of what others committed since its version was loaded."""
    commit = _parsed(content)
    for other in map(_parsed, others):
        if other["columns"] is not None or "properties" in other:
            return True
        if commit["application"] and other["application"] and commit["application"][0] == other["application"][0]:
            return True
        if set(commit["remove"]) & set(other["remove"]):
            return True
    return False


@functools.cache
def _schema(columns: tuple[tuple[str, str], ...]) -> Schema:
    return Schema.from_arrow(arrow_schema(tuple(Column(name, kind) for name, kind in columns)))


def _columns(fields: Sequence[Any]) -> tuple[tuple[str, str], ...]:
    return tuple((field.name, field.type.type) for field in fields)


class SimulatedDeltaTable:
    """A handle on a table."""

    def __init__(self, location: str, version: int | None = None, storage_options: None = None) -> None:
        assert isinstance(location, Location)
        assert storage_options is None
        self._channel = location.channel
        self._table = str(location)
        self._state = self._load(version)

    @classmethod
    def create(
        cls, location: str, schema: pa.Schema, mode: str, configuration: Mapping[str, str], storage_options: None = None
    ) -> Self:
        """The table, made if there is none."""
        assert isinstance(location, Location)
        assert mode == "ignore"
        assert storage_options is None
        content = commit_content(columns=_columns(Schema.from_arrow(schema).fields), properties=configuration)
        if location.channel.ask(("commit", str(location), -1, content)) == FAILED:
            raise DeltaError("no answer")
        return cls(location)

    def _load(self, version: int | None = None) -> TableState:
        commits = self._channel.ask(("load", self._table, version))
        if commits is None:
            raise DeltaError(f"{self._table} cannot be read at {version}")
        if not commits:
            raise TableNotFoundError(self._table)
        return state_of(commits)

    def update_incremental(self) -> None:
        """See what others and oneself have committed."""
        self._state = self._load()

    def version(self) -> int:
        """The version that was loaded."""
        return self._state.version

    def files(self) -> tuple[str, ...]:
        """Live files."""
        return self._state.files

    def transaction_version(self, application: str) -> int | None:
        """The number that an application set last."""
        return dict(self._state.applications).get(application)

    def schema(self) -> Schema:
        """The columns."""
        return _schema(self._state.columns)

    def protocol(self) -> ProtocolVersions:
        """That of tables without any feature."""
        return ProtocolVersions(1, 2, None, None)

    def metadata(self) -> SimpleNamespace:
        """Return the table's properties."""
        return SimpleNamespace(configuration=dict(self._state.properties))

    def set_table_properties(self, properties: Mapping[str, str], post_commithook_properties: object) -> None:
        """Change properties in a commit of its own."""
        self._commit(commit_content(properties=properties))

    @property
    def alter(self) -> Self:
        """Where deltalake keeps `add_columns`."""
        return self

    def add_columns(self, fields: Sequence[Any], post_commithook_properties: object) -> None:
        """A commit of its own with more columns."""
        self._commit(commit_content(columns=[*self._state.columns, *_columns(fields)]))

    def create_write_transaction(
        self,
        actions: Sequence[Any],
        mode: str,
        schema: object,
        commit_properties: Any,
        post_commithook_properties: object,
    ) -> None:
        """Commit files that are written already."""
        assert mode == "append"
        adds = [action.path for action in actions if type(action).__name__ == "AddAction"]
        removes = [action.path for action in actions if type(action).__name__ == "RemoveAction"]
        (transaction,) = commit_properties.app_transactions
        self._commit(commit_content(adds, removes, (transaction.app_id, transaction.version)))

    def _commit(self, content: bytes) -> None:
        answer = self._channel.ask(("commit", self._table, self._state.version, content))
        if answer in (LOST, FAILED):
            raise DeltaError("no answer")
        if answer is False or answer == RETRIED:
            raise CommitFailedError("somebody else committed")
