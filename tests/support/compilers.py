"""Find the compilers of the tests' own C and Java programs, and build the C libraries."""

import re
import shutil
import subprocess
from pathlib import Path

JAVA_RELEASE = 25
_GCC_RELEASE = 16


def build_c_library(source: Path, folder: Path) -> Path:
    """Compile `source` into a shared library in `folder`, and return its path. A warning is an error."""
    library = folder / f"{source.stem}.so"
    options = ["-std=c23", "-O1", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC"]
    subprocess.run(["cc", *options, "-o", library, source], check=True)
    return library


def missing_gcc() -> str:
    """Return why the C files cannot be compiled, or an empty string if they can."""
    if _read_major_version("cc", "-dumpversion") < _GCC_RELEASE:
        return f"GCC {_GCC_RELEASE} or newer is missing (.ci/toolchain installs it)"
    return ""


def missing_jdk() -> str:
    """Return why the Java programs cannot be compiled, or an empty string if they can."""
    if _read_major_version("javac", "--version") < JAVA_RELEASE:
        return f"JDK {JAVA_RELEASE} or newer is missing (.ci/toolchain installs it)"
    return ""


def _read_major_version(program: str, option: str) -> int:
    """Return the first number that `program` prints, or 0 if it is missing or prints none."""
    if shutil.which(program) is None:
        return 0
    output = subprocess.run([program, option], capture_output=True, text=True, check=False).stdout
    match = re.search(r"\d+", output)
    return int(match[0]) if match else 0
