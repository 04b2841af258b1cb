"""Decide whether a file was imported before and where to resume, based on its content and its format options.

A file that has grown is planned and checked again as a whole. Only the user's options, the encoding and doubtful
decimal separators are remembered. The import resumes if the new plan gives the same readings for the earlier rows, and
is corrected otherwise.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import msgspec

from edgewater.errors import StopError
from edgewater.file_formats import FileOptions, FilePosition, FileSource, Plan, Question, RowSource, plan_file
from edgewater.file_formats.plan import TableFormat
from edgewater.file_formats.planning.assumed_zone import has_assumed_zone
from edgewater.file_formats.planning.decimal_marks import EarlierRows
from edgewater.file_formats.planning.encoding_question import ask_about_encoding
from edgewater.file_formats.planning.first_hour import find_repeated_start
from edgewater.file_formats.planning.plan_comparison import describe_plan_change, give_same_readings, without_statistics
from edgewater.file_formats.planning.spellings import without_added_spellings
from edgewater.file_formats.reading.compression import detect_file_type
from edgewater.file_formats.reading.encodings import DEFAULT_ENCODING
from edgewater.file_formats.reading.row_source import build_source_plan

from .fingerprint import compute_fingerprints
from .import_store import ImportEntry, ImportRecord, ImportStore
from .stored_encoding import adopt_encoding, find_stored_encoding
from .table_question import find_import_of_table, name_imported_tables


class ImportRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A file to import. `named` is true if the user named the device. Otherwise `device` comes from the file name."""

    path: Path
    device: str
    named: bool = False
    gateway: str = ""
    """If set, the devices are its children, and a `device` that is named is a full name."""
    options: FileOptions = FileOptions()
    project_zone: str = "UTC"
    again: bool = False
    replace: bool = False
    """Whether a file is read again if `--only-new` has kept some of its readings out."""
    open_source: Callable[[FileOptions], FileSource | None] | None = None
    """Returns what reads the file, or None for a table. It gets the file's encoding, which may be an earlier one."""


class PlannedImport(NamedTuple):
    """The record of a file, which is finished if there is nothing to read, and the earlier imports of its content.

    Attributes:
        corrects: The imports that have read the same cells with other options.
        completes: The import that has read it with the same options and lost rows since. The new one takes its place.
        other_tables: The imports of the file's other tables or sheets.
        revision: The guess that has changed, if appended rows are the reason for `corrects`.
        source: Reads the rows, unless they are those of a table.
    """

    record: ImportRecord
    corrects: tuple[int, ...] = ()
    completes: tuple[int, ...] = ()
    other_tables: tuple[int, ...] = ()
    revision: str = ""
    source: RowSource | None = None


def plan_query(sql: str, source: RowSource, gateway: str = "") -> PlannedImport:
    """Return a new import of a query. No fingerprint matches its record, so a query always runs again."""
    plan = build_source_plan("sql", TableFormat(format="query"))
    path = f"--sql {' '.join(sql.split())}"
    record = ImportRecord(
        path=path, device="query", options=FileOptions(), plan=plan, extent=0, digest="", gateway=gateway
    )
    return PlannedImport(record, source=source)


def find_or_plan_import(
    store: ImportStore, request: ImportRequest, has_lost_live_rows: Callable[[int], bool] = lambda _: False
) -> PlannedImport | Question:
    """Return an earlier import of the file to resume, or a new one.

    Return a Question instead if the format is ambiguous. Raise StopError if the file cannot be read.
    """
    history = _FileHistory(store, request, has_lost_live_rows)
    planned = history.find_or_plan()
    if not isinstance(planned, Question):
        planned = history.ask_about_other_tables(planned.record) or planned
    if isinstance(planned, Question):
        return name_imported_tables(planned, history.versions.values(), request.options.sheet)
    others = {file.import_id for file in history.versions.values() if _is_other_table(planned.record.plan, file)}
    return planned._replace(other_tables=tuple(others), source=history.source)


class _FileHistory:
    """The earlier imports of a file or of its beginning. `versions` has their records by id, the longest first."""

    def __init__(self, store: ImportStore, request: ImportRequest, has_lost_live_rows: Callable[[int], bool]) -> None:
        self._store = store
        self._has_lost_live_rows = has_lost_live_rows
        self._path = str(request.path.absolute())
        fingerprints = compute_fingerprints(request.path, store.extents())
        self._whole_file = fingerprints[-1]
        self.versions: dict[int, ImportRecord] = {}
        import_ids = set()
        for fingerprint in reversed(fingerprints):
            for file_id, file in store.files_with_extent(fingerprint.extent):
                if file.digest != fingerprint.digest or file.import_id in import_ids:
                    continue
                if _is_same_device(request, file) or _is_same_file(self._path, file.path):
                    self.versions[file_id] = file
                    import_ids.add(file.import_id)

        options = msgspec.structs.replace(request.options, encoding=self._choose_encoding(request))
        self._request = msgspec.structs.replace(request, options=options)
        for file_id, file in self.versions.items():
            self.versions[file_id] = _adopt_first_hour(adopt_encoding(request.path, file, options.encoding))

        self.source = request.open_source(options) if request.open_source else None
        self._definition = self.source.definition if self.source else ""
        self._plan_table = functools.partial(plan_file, request.path, default_zone=self._choose_default_zone())
        self._plan_with = functools.cache(self.source.plan if self.source else self._plan_table)

    def _choose_encoding(self, request: ImportRequest) -> str:
        """Return the encoding that the user gives, or else that of the earlier import, so that no name changes."""
        previous = next(iter(self.versions.values()), None)
        if request.options.encoding or previous is None:
            return request.options.encoding
        encoding = find_stored_encoding(request.path, previous)
        return "" if encoding == DEFAULT_ENCODING else encoding

    def _choose_default_zone(self) -> str:
        """Return the zone that an earlier import has fallen back to, so that a changed setting moves no rows."""
        for previous in self.versions.values():
            zone = previous.plan.time.zone
            if has_assumed_zone(previous.plan) or (zone == "UTC" and not previous.options.timezone):
                return zone
        return self._request.project_zone

    def find_or_plan(self) -> PlannedImport | Question:
        options = self._request.options
        for file_id, previous in self.versions.items():
            if not _is_same_device(self._request, previous) or (previous.finished and self._request.again):
                continue
            if previous.plan.source != self._definition:
                continue
            if previous.extent == self._whole_file.extent:
                outcome = self._continue_unchanged(file_id, previous)
            else:
                outcome = self._continue_grown(file_id, previous)
                # An answer to a question about appended rows may correct the import, which keeps its other options.
                options = _inherit_options(options, previous)
            if outcome is not None:
                return outcome
        return self._plan_new_import(options)

    def ask_about_other_tables(self, record: ImportRecord) -> Question | None:
        """Ask which table is meant, if the one that the request has only inherited has no new rows and others may."""
        given = self._request.options
        options = msgspec.structs.replace(record.options, sheet=given.sheet, header_line=given.header_line)
        if options == record.options or not record.import_id:
            return None
        is_same_sheet = record.plan.table.format == "excel" and record.plan.row_count <= record.position.row
        if not (record.finished or is_same_sheet):
            return None
        if self._store.is_unfinished(self._store.read_import(record.import_id)):
            return None

        try:
            question = self._plan_with(options)
        except StopError:
            return None  # The inherited option is no choice among tables: the file cannot be read without it.
        if not isinstance(question, Question):
            return None
        current = [file for file in self.versions.values() if file.finished and file.extent == self._whole_file.extent]
        tables = [answer for answer in question.answers if answer.selects_table]
        return None if all(find_import_of_table(table, current, given.sheet) for table in tables) else question

    def _continue_unchanged(self, file_id: int, previous: ImportRecord) -> PlannedImport | Question | None:
        """Return None if the request reads the file in another way than `previous`."""
        if _inherit_options(self._request.options, previous) != previous.options:
            plan = self._plan_with(self._request.options)
            if isinstance(plan, Question):
                return plan
            if without_statistics(without_added_spellings(plan, previous.plan)) != without_statistics(previous.plan):
                return None
        planned = self._resume(file_id, previous)
        if planned.record.finished:
            return planned
        # Releases up to 0.9 also began to import files with damaged bytes.
        path = self._request.path
        return ask_about_encoding(path, detect_file_type(path), previous.plan.table.encoding) or planned

    def _continue_grown(self, file_id: int, previous: ImportRecord) -> PlannedImport | Question | None:
        """Return None if the request's options, and not the appended rows, change the readings of `previous`."""
        options = _inherit_options(self._request.options, previous)
        earlier = EarlierRows(previous.plan, _find_last_complete_line(previous))
        plan = self._plan_with(options) if self.source else self._plan_table(options, earlier=earlier)
        if isinstance(plan, Question):
            return plan
        if options.total_row == "skip" and not plan.table.total_line:
            # The former last row is still a total, although only the first and the last row are examined.
            table = msgspec.structs.replace(plan.table, total_line=previous.plan.table.total_line)
            plan = msgspec.structs.replace(plan, table=table)
        revised = msgspec.structs.replace(previous, options=options, plan=plan)
        if self._keeps_readings(previous, plan):
            return self._resume(file_id, revised)
        # A release up to 0.9 has stored cells such as 007 and Off only as numbers, and its import goes on in that way.
        earlier_plan = without_added_spellings(plan, previous.plan)
        if earlier_plan != plan and self._keeps_readings(previous, earlier_plan):
            return self._resume(file_id, msgspec.structs.replace(revised, plan=earlier_plan))
        if options != previous.options:
            return None
        # An older release may have imported the rows before those of `previous`.
        beginnings = [older for older in self.versions.values() if older.position == previous.start]
        corrects = [
            previous.import_id,
            *(older.import_id for older in beginnings if not self._keeps_readings(older, plan)),
        ]
        restarted = self._restart(file_id, revised)
        return restarted._replace(corrects=tuple(corrects), revision=describe_plan_change(previous.plan, plan))

    def _keeps_readings(self, previous: ImportRecord, plan: Plan) -> bool:
        if not self._store.read_import(previous.import_id).tag:
            # An older release left out states such as `none`. Its import cannot be corrected, but it can go on.
            columns = tuple(msgspec.structs.replace(column, state_words=()) for column in plan.columns)
            plan = msgspec.structs.replace(plan, columns=columns)
        return give_same_readings(self._request.path, previous.plan, plan, _find_last_complete_line(previous))

    def _plan_new_import(self, options: FileOptions) -> PlannedImport | Question:
        request = self._request
        plan = self._plan_with(options)
        if isinstance(plan, Question):
            return plan
        record = ImportRecord(
            path=self._path,
            device=self._name_device(plan),
            gateway=request.gateway,
            options=options,
            plan=plan,
            extent=self._whole_file.extent,
            digest=self._whole_file.digest,
        )
        corrects = (
            previous.import_id
            for previous in self.versions.values()
            if _is_correction(plan, previous, is_same_device=_is_same_device(request, previous))
        )
        return PlannedImport(record, tuple(corrects))

    def _name_device(self, plan: Plan) -> str:
        """Return the device that the user names, or that of an earlier import of the same cells, or the file's name."""
        request = self._request
        if request.named:
            return request.device
        for previous in self.versions.values():
            if request.again and not _is_same_file(self._path, previous.path):
                continue  # It may be the file of another device, with equal content.
            if _is_same_device(request, previous) and _is_correction(plan, previous, is_same_device=False):
                return previous.device
        return self._store.resolve_file_name(request.device, request.gateway)

    def _resume(self, file_id: int, previous: ImportRecord) -> PlannedImport:
        entry = self._store.read_import(previous.import_id)
        is_longest = entry.file_id == file_id
        has_gaps = is_longest and self._has_gaps(entry)
        if previous.finished and previous.extent == self._whole_file.extent and not has_gaps:
            return PlannedImport(previous)
        grown = self._extend(previous)
        if not entry.tag:
            # The rows of an older release cannot be compared or undone, so the further rows get their own import.
            return PlannedImport(msgspec.structs.replace(grown, import_id=0, start=grown.position))
        if is_longest and not has_gaps:
            return PlannedImport(grown)
        # The import has lost rows, or has gone on with other rows than this file. Only a comparison tells what is new.
        return self._restart(file_id, previous)

    def _has_gaps(self, entry: ImportEntry) -> bool:
        if entry.has_gaps or self._has_lost_live_rows(entry.id):
            return True
        if not (self._request.replace and entry.identical):
            return False

        # A file that has been replaced since would bring its old values back.
        preferred = self._store.list_displacing(entry.id)
        return bool(preferred) and not any(_may_have_replaced(other, entry) for other in preferred)

    def _restart(self, file_id: int, previous: ImportRecord) -> PlannedImport:
        position = previous.start or FilePosition()
        restarted = msgspec.structs.replace(
            self._extend(previous),
            import_id=0,
            position=position,
            rows=0,
            tail_position=None,
            tail_rows=0,
            overlaps_live=False,
        )
        is_longest = self._store.read_import(previous.import_id).file_id == file_id
        return PlannedImport(restarted, completes=(previous.import_id,) if is_longest else ())

    def _extend(self, previous: ImportRecord) -> ImportRecord:
        extent, digest = self._whole_file
        return msgspec.structs.replace(previous, path=self._path, extent=extent, digest=digest, finished=False)


def _find_last_complete_line(previous: ImportRecord) -> int:
    """A half-written line does not count. It is read again, and replaced if it differs."""
    return previous.position.line - (previous.tail_position is not None)


def _may_have_replaced(other: ImportEntry, entry: ImportEntry) -> bool:
    """Return False if `other` has only kept readings of `entry` out. A file that has grown keeps its id."""
    return other.replaced > 0 and (other.id > entry.id or other.at_us > entry.at_us)


def _adopt_first_hour(previous: ImportRecord) -> ImportRecord:
    """Releases up to 0.9 took the first occurrence of a repeated hour without asking, and such an import goes on."""
    if previous.plan.source or previous.options.repeated_hour or find_repeated_start(previous.plan) is None:
        return previous
    return msgspec.structs.replace(previous, options=msgspec.structs.replace(previous.options, repeated_hour="first"))


def _is_other_table(plan: Plan, previous: ImportRecord) -> bool:
    """Return True if `plan` reads none of the lines that `previous` has read."""
    table = plan.table
    earlier = previous.plan.table
    if table.format not in ("csv", "excel"):
        return False
    if table.format == "excel" and table.member != earlier.member:
        return True
    return table.first_line > previous.position.line or 0 < table.last_line < earlier.first_line


def _is_correction(plan: Plan, previous: ImportRecord, *, is_same_device: bool) -> bool:
    """Return True if `plan` reads cells that `previous` has read in another way, and not merely other cells."""
    if plan.source or previous.plan.source:
        return plan.source_part == previous.plan.source_part
    earlier = {column.index: column for column in previous.plan.columns}
    common = [column for column in plan.columns if column.index in earlier]
    if _is_other_table(plan, previous) or not common:
        return False
    layouts = [msgspec.structs.replace(without_statistics(version), columns=()) for version in (plan, previous.plan)]
    return not is_same_device or layouts[0] != layouts[1] or any(column != earlier[column.index] for column in common)


def _is_same_device(request: ImportRequest, previous: ImportRecord) -> bool:
    """Return True if the request is for the same device as the earlier import.

    Unless the user names the device, a file at another path belongs to another device. The exception is a renamed file,
    recognized by its old path being gone.
    """
    if request.gateway != previous.gateway:
        return False
    if request.named:
        return request.device == previous.device
    return previous.path == str(request.path.absolute()) or not Path(previous.path).exists()


def _is_same_file(path: str, previous: str) -> bool:
    """Return True if the paths are equal or the file has moved to another folder, as the console's uploads do."""
    return path == previous or (Path(path).name == Path(previous).name and not Path(previous).exists())


def _inherit_options(options: FileOptions, previous: ImportRecord) -> FileOptions:
    """Give omitted options their earlier values, unless `options` contradict those or select another table."""
    table = previous.plan.table
    is_later_table = options.header_line.isdecimal() and float(options.header_line) > table.first_line
    if is_later_table or (table.format == "excel" and options.sheet not in ("", table.member)):
        return options
    given = {name: value for name, value in msgspec.structs.asdict(options).items() if value and name != "accept"}
    if any(getattr(previous.options, name) not in ("", (), value) for name, value in given.items()):
        return options
    accept = previous.options.accept + tuple(check for check in options.accept if check not in previous.options.accept)
    return msgspec.structs.replace(previous.options, **given, accept=accept)
