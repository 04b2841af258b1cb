"""`python -m stream_jobs.bridge`: the same as `edgewater bridge run`."""

from __future__ import annotations

import sys

from stream_jobs.cli.bridge import main

if __name__ == "__main__":
    sys.exit(main())
