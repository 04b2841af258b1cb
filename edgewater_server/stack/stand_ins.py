"""Report the files whose saved version does not run, and end the pause of retention that old settings cause."""

from edgewater.status.services import SavedFileEntry

from .auto_reload import AutoReloader
from .settings_file import SettingsFile
from .stack import Stack


def list_saved_files(stack: Stack, reloader: AutoReloader) -> list[SavedFileEntry]:
    """Return the entries for the status of `up`."""
    warnings = {**stack.configuration.unused_files(stack.directory), **reloader.warnings}
    entries = []
    for path, warning in warnings.items():
        entry = SavedFileEntry(path=path, warning=warning)
        if path in reloader.stand_ins:
            entry["stands_in"] = True
        if worker := reloader.broken_job_files.get(path):
            entry["worker"] = worker
        if stack.is_retention_paused and path == str(stack.configuration.file):
            entry["warning"] += "; meanwhile, retention deletes nothing"
        entries.append(entry)
    return entries


def try_resume_retention(stack: Stack, settings: SettingsFile) -> bool:
    """End a pause and return True if the worker already has the retention of the saved settings."""
    if not stack.is_retention_paused or settings.may_change_retention:
        return False
    stack.resume_retention()
    return True
