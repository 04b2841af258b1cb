"""`python -m edgewater_server.log_server --dir DIR --port 0 --run-dir RUN`: the same process as `edgewater log run`."""

from __future__ import annotations

import argparse
import sys

from edgewater.errors import EdgewaterError
from edgewater_server.cli.log_server import add_run_options

if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m edgewater_server.log_server", description="Run the embedded log.")
    add_run_options(parser)
    arguments = parser.parse_args()
    try:
        sys.exit(arguments.run(arguments))
    except (EdgewaterError, OSError) as error:
        sys.exit(f"edgewater: {error}")
