"""Write the files of a new project, for `edgewater init` and `edgewater demo --plant`."""

from pathlib import Path

from edgewater.system.files.durable_files import create_file

IGNORED_IN_PROJECT = """\
/edgewater-data/
/alarms.jsonl
*.token
/dashboards/*.orig
.venv/
__pycache__/
"""


def write_project_file(path: Path, text: str) -> None:
    """Create the file `path`. Whatever the umask is, others cannot write it, because `up` runs what it says."""
    create_file(path, text, 0o644)
