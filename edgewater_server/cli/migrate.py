"""The arguments of `edgewater migrate`. The work is done in `edgewater_server/operations/migration/`."""

import argparse

from edgewater.system.error_messages import make_printable

from .up import add_project_options, read_up_options

_EXAMPLES = """\
examples:
  edgewater migrate
  edgewater migrate spikes.py --dir site-7 --config edgewater.toml
"""


def add_migrate_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater migrate` to its parser."""
    parser.description = (
        "Moves a stopped stack to the Kafka in [kafka_client], to the bucket in [worker] lake, or to both. The jobs "
        "first read the embedded log to its end, so give it the same files as `edgewater up`. Nothing is deleted, and "
        "after an interruption you can run it again."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES
    add_project_options(parser)
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    from edgewater_server.operations.migration.move import migrate

    migrate(read_up_options(arguments), lambda text: print(make_printable(text), flush=True))
    print("start `edgewater up` as before")
    return 0
