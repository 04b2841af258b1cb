"""The command `edgewater COMMAND [SUBCOMMAND] [options]`: its commands and its help.

`edgewater --help` loads nothing but this module. `running.py` has the rest: it loads the module of the wanted command
and no other, so that a device needs no cloud library.
"""

from __future__ import annotations

import sys

__all__ = ["COMMANDS", "GROUPS", "help_text", "main"]

COMMANDS = {
    "up": ("edgewater_server.cli.up:add_up_command", "run everything on this machine, with your functions and jobs"),
    "import": ("edge_agent.cli.import_files:add_import_command", "bring in files: CSV, spreadsheets, JSON, Parquet"),
    "query": ("lake.cli.query:add_query_options", "ask the tables in SQL"),
    "status": ("edgewater_server.cli.status:add_status_command", "see how it runs"),
    "devices": ("edgewater_server.cli.devices:add_devices_command", "who sent what, and when; silent ones first"),
    "alarms": ("edgewater_server.cli.alarms:add_alarms_commands", "tell people and programs what is wrong"),
    "console": ("edgewater_server.cli.console:add_console_command", "all of this as web pages, on this machine"),
    "logs": ("edgewater_server.cli.logs:add_logs_command", "what all parts log, in the order of time"),
    "doctor": ("edgewater_server.cli.doctor:add_doctor_command", "find problems, and weak protection"),
    "backup": ("edgewater_server.cli.backup:add_backup_command", "copy all of it while it runs"),
    "restore": ("edgewater_server.cli.backup:add_restore_command", "bring a copy back"),
    "demo": ("edgewater_server.cli.demo:add_demo_command", "see everything at work, in a minute"),
    "functions": ("edge_agent.cli.functions:add_commands", "write and check functions: code that measures"),
    "agent": ("edge_agent.cli.agent:add_commands", "run functions on a device and send what they measure"),
    "enroll": ("edgewater_server.cli.ca:add_enroll_command", "a one-time token for a new device"),
    "ca": ("edgewater_server.cli.ca:add_ca_commands", "the authority that gives devices and services certificates"),
    "mapping": ("stream_jobs.cli.mapping:add_commands", "take in MQTT messages of third-party devices"),
    "gateway": ("edgewater_server.cli.gateway:add_gateway_command", "call functions on devices by HTTP"),
    "trace": ("edgewater_server.cli.gateway:add_trace_command", "the way of a call, to its rows"),
    "jobs": ("stream_jobs.cli.jobs:add_jobs_commands", "write, check and run jobs: tables made from rows"),
    "lake": ("lake.cli.commands:add_commands", "the tables: columns, sizes, maintenance"),
    "dead-letters": ("stream_jobs.cli.dead_letters:add_commands", "what could not be written, and why"),
    "settings": ("edgewater.cli.settings:add_settings_command", "every setting, as a commented file"),
    "completion": ("edgewater.cli.completion:add_completion_command", "completion for bash, zsh or fish"),
    "mqtt": ("edgewater_server.cli.brokers:add_mqtt_commands", "the embedded MQTT broker"),
    "log": ("edgewater_server.cli.log_server:add_log_commands", "the embedded log"),
    "bridge": ("stream_jobs.cli.service_commands:add_bridge_commands", "from MQTT into the log"),
    "worker": ("stream_jobs.cli.service_commands:add_worker_commands", "from the log into the tables"),
    "shards": ("stream_jobs.cli.shards:add_shards_commands", "spread devices over the log's partitions"),
    "kafka": ("edgewater_server.cli.brokers:add_kafka_commands", "Apache Kafka for a cluster"),
    "cluster": ("edgewater_server.cli.cluster:add_cluster_commands", "how the log's cluster is, and who serves what"),
}
"""Command -> module:function that adds its options and subcommands, and what it is for."""

FIRST = ("up", "import", "query", "status", "devices", "doctor", "functions", "jobs", "agent", "lake")
"""What `edgewater --help` shows: what people do first."""

GROUPS = {
    "start here": ("up", "import", "query", "status", "devices", "alarms", "console", "logs", "doctor", "demo"),
    "copies": ("backup", "restore"),
    "devices": ("functions", "agent", "enroll", "ca", "mapping", "gateway", "trace"),
    "tables": ("jobs", "lake", "dead-letters"),
    "this command": ("settings", "completion"),
    "parts, for clusters": ("mqtt", "log", "bridge", "worker", "shards", "kafka", "cluster"),
}
"""What `edgewater help --all` shows together."""

_USAGE = "usage: edgewater COMMAND [options]\n"
_FIRST = """
first steps:
  edgewater functions new boiler    write boiler.py, to begin with
  edgewater up boiler.py            run them; Ctrl-C ends
  edgewater query "FROM readings"   in another terminal: what they measured

`edgewater help COMMAND` explains one, `edgewater help --all` lists them all.
"""
_ALL = """
options:
  -h, --help   this help; with --all of all commands, after a command its own
  --version    print the version
  --debug      show where an error came from, and more of the log

exit status:
  0    done
  1    it failed; the message says what to do
  2    the command line cannot be understood
  3    agent run: batches wait in the spool for the next start
  70   a fault of Edgewater; please report it
  130  ended by Ctrl-C
"""


def help_text(*, everything: bool = False) -> str:
    """Of `edgewater --help`: one screen, or all there is."""
    if not everything:
        return f"{_USAGE}\n{_listed(FIRST)}{_FIRST}"
    return f"{_USAGE}\n" + "\n".join(f"{title}:\n{_listed(names)}" for title, names in GROUPS.items()) + _ALL


def _listed(names: tuple[str, ...]) -> str:
    return "".join(f"  {name:<13}{COMMANDS[name][1]}\n" for name in names)


def main(argv: list[str] | None = None) -> int:
    """Run the command line `argv` (None: the process's); the exit status."""
    words = list(sys.argv[1:] if argv is None else argv)
    if words[:1] == ["help"]:
        words = [*words[1:], "--help"]
    if words and {*words} <= {"-h", "--help", "--all"}:
        sys.stdout.write(help_text(everything="--all" in words))
        return 0
    from .dispatch import run

    return run(words)


if __name__ == "__main__":
    sys.exit(main())
