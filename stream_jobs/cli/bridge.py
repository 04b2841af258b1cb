"""The command `edgewater bridge run`.

The exit status is 0 after SIGTERM or SIGINT. It is 1 if an operator must intervene, and the last line says why.

Limits: shutdown takes at most `stop_timeout_s` plus the log's timeout.
"""

import argparse
import logging
import threading
from pathlib import Path

from edgewater.settings.loading import add_options, flags_from, load_settings
from edgewater.system.processes.gc_tuning import tune_garbage_collector
from edgewater.system.processes.stop_signals import handle_stop_signals
from edgewater.text.escaping import log_to_stderr
from stream_jobs.ingest.bridge.name_wait import wait_for_name
from stream_jobs.ingest.bridge.settings import BridgeSettings
from stream_jobs.shared_status.sharing import find_status_log, share_status
from stream_jobs.shared_status.stack_id import get_stack_id


def add_bridge_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater bridge run`."""
    parser.add_argument(
        "--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [bridge]"
    )
    add_options(parser, BridgeSettings)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run one bridge until it receives a signal. Raise StopError if an operator must intervene."""
    from stream_jobs.ingest.bridge.service import BridgeService

    log_to_stderr(logging.INFO, "%(asctime)s %(levelname)s %(name)s %(message)s")
    flags = flags_from(arguments, BridgeSettings)
    settings = load_settings(BridgeSettings, "bridge", file=arguments.config, flags=flags)
    with share_status(find_status_log(arguments.config, settings.log_connection)):
        if get_stack_id():
            stopping = threading.Event()
            handle_stop_signals(stopping.set)
            wait_for_name(settings, stopping)
            if stopping.is_set():
                return 0

        service = BridgeService(settings)
        handle_stop_signals(service.stop)
        tune_garbage_collector()
        service.run()
    return 0
