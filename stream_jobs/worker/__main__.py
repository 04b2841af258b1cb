"""`python -m stream_jobs.worker`: the same as `edgewater worker run`."""

from __future__ import annotations

import sys

from stream_jobs.cli.worker import main

if __name__ == "__main__":
    sys.exit(main())
