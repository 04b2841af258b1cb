"""Record which pages and test files a test run reads, so that an edit to one repeats only the parts that have read it.

Files that pytest and the processes of its fork server open are seen directly. Any other program counts as reading each
file or folder on its command line, as `pip wheel .` does.
"""

import os
import re
import sys
from pathlib import Path
from typing import Any

READS_VARIABLE = "TRACKED_READS_FILE"
"""Names the file that gets a line for each file or folder, relative to the project's root."""
_ROOT = Path(__file__).resolve().parents[2]
_BYTECODE = re.compile(r"__pycache__/(test_\w+)\.[^/]*\.pyc$")
"""Python opens this instead of a test file that it has compiled before."""
_TEST_FILE = re.compile(r"tests/(?!support/)(.+/)?test_\w+\.py")


def is_tracked(name: str) -> bool:
    """Return True if a path from the project's root is that of a Markdown page or a test file."""
    return name.endswith(".md") or _TEST_FILE.fullmatch(name) is not None


def record_tracked_reads(root: Path = _ROOT) -> None:
    """Record the reads of this process and its forks from now on, if the runner of the parts asks for that."""
    log = os.environ.get(READS_VARIABLE)
    if not log:
        return

    def record(name: str) -> None:
        if os.path.exists(name) and (path := Path(name).resolve()).is_relative_to(root):
            with open(log, "a", encoding="utf-8") as file:
                file.write(f"{path.relative_to(root)}\n")

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and not isinstance(arguments[0], int):
            name = _BYTECODE.sub(r"\1.py", os.fsdecode(arguments[0]))
            if name.endswith(".md") or os.path.basename(name).startswith("test_"):
                record(name)
        elif event == "subprocess.Popen":
            _, words, directory, _ = arguments
            folder = os.fsdecode(directory or "")
            for word in filter(None, words[1:]):
                record(os.path.join(folder, os.fsdecode(word)))

    sys.addaudithook(audit)
