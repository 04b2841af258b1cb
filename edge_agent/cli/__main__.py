"""Run the `edgewater` command as `python -m edge_agent.cli`.

The launcher is copied to a device once, at installation, and starts every later version by this module name. The name
must therefore never change.
"""

from __future__ import annotations

import sys

from edgewater.cli.main import main

if __name__ == "__main__":
    sys.exit(main())
