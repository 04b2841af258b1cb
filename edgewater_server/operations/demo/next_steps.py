"""Format the commands that a demo suggests, so that they work as printed."""

import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path


def format_next_steps(purposes: Mapping[str, str], first: str = "") -> str:
    """Return a line for each `edgewater` command in `purposes`, after the shell command `first`.

    `make demo` runs without an activated environment, so the lines then begin with its activation.
    """
    activate = Path(sys.prefix, "bin", "activate")
    needs_activation = shutil.which("edgewater") is None and activate.exists()
    lines = [f". {shlex.quote(str(activate))}"] if needs_activation else []
    lines += [first] if first else []
    width = max(map(len, purposes))
    for arguments, purpose in purposes.items():
        lines.append(f"edgewater {arguments:<{width}}  # {purpose}" if purpose else f"edgewater {arguments}")
    return "\n".join(f"  {line}" for line in lines)
