"""Remember which files were found damaged, so that `status` names them whichever process found them.

A report is a small file outside the transaction log, which may itself be damaged. It is only a hint: no repair acts on
one, and the background check withdraws a report that it cannot confirm.
"""

import logging
from collections.abc import Mapping

from edgewater.errors import RetryError, StopError
from edgewater.status.notices import NOTICES_MAX, Notice
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.file_checksums import DamagedFileError

_log = logging.getLogger("edgewater.lake")


def _get_report_path(path: str) -> str:
    return f"{paths.DAMAGE_REPORTS}/{path.replace('/', '+')}"


def report_damage(storage: Storage, path: str, problem: str) -> bool:
    """Store a report, and return False if that fails. A full or read-only disk must not hide the damage itself."""
    report_path = _get_report_path(path)
    try:
        if storage.size(report_path) is None:
            with storage.open_output(report_path) as output:
                output.write(problem.encode())
    except (OSError, RetryError, StopError) as error:
        _log.warning("the damage to %s cannot be recorded for `status`: %s", path, error)
        return False
    return True


def withdraw_report(storage: Storage, path: str) -> None:
    """Delete the report about a file that is intact or no longer needed."""
    try:
        storage.delete(_get_report_path(path))
    except (PermissionError, RetryError, StopError) as error:
        _log.warning("the outdated report about %s cannot be deleted: %s", path, error)


def list_reported_paths(storage: Storage) -> list[str]:
    return sorted(name.replace("+", "/") for name in storage.list(paths.DAMAGE_REPORTS) if ".." not in name)


def update_reports(storage: Storage, damage: Mapping[str, str]) -> None:
    """Make the reports equal to `damage`, the result of a check that has covered every reported file."""
    for path in set(list_reported_paths(storage)) - damage.keys():
        withdraw_report(storage, path)
    for path, problem in damage.items():
        report_damage(storage, path, problem)


def read_reports(storage: Storage, cached: Mapping[str, str]) -> dict[str, str]:
    """Return the problem of each reported file by its path. Those in `cached` are not read again."""
    reports = {}
    for path in list_reported_paths(storage):
        if path in cached:
            reports[path] = cached[path]
        elif (content := storage.read(_get_report_path(path))) is not None:
            reports[path] = content.decode(errors="replace") or "is damaged"
    return reports


def build_damage_notices(damage: Mapping[str, str]) -> list[Notice]:
    """Return an alert for each damaged file."""
    notices: list[Notice] = []
    for path, problem in sorted(damage.items())[:NOTICES_MAX]:
        text = str(DamagedFileError(path, problem))
        notices.append({"level": "alert", "kind": "damage", "name": path, "text": text})
    return notices
