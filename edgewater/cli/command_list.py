"""The list of commands, and the top-level help. This module imports nothing, so that the help appears at once."""

from __future__ import annotations

COMMANDS = {
    "init": ("edgewater_server.cli.init:add_init_command", "write a small project to start from"),
    "up": ("edgewater_server.cli.up:add_up_command", "run all services on this machine, with your functions and jobs"),
    "check": ("edgewater_server.cli.check:add_check_command", "find all mistakes in a project, without running it"),
    "import": ("edge_agent.cli.import_files:add_import_command", "import files: CSV, spreadsheets, JSON, Parquet"),
    "query": ("lake.cli.query:add_query_options", "query the tables with SQL"),
    "status": (
        "edgewater_server.cli.status:add_status_command",
        "show problems, devices, jobs, alarms and services",
    ),
    "devices": (
        "edgewater_server.cli.devices:add_devices_command",
        "list devices and when each last sent data; edit their details",
    ),
    "alarms": ("edgewater_server.cli.alarms:add_alarms_commands", "list, acknowledge and test alarms on your readings"),
    "controls": ("edgewater_server.cli.controls:add_controls_command", "list and set switches and setpoints"),
    "console": (
        "edgewater_server.cli.console:add_console_command",
        "serve the web console without `up`; manage its users",
    ),
    "dashboards": (
        "edgewater_server.cli.dashboards:add_dashboards_commands",
        "export dashboards to files for git, and import them",
    ),
    "logs": ("edgewater_server.cli.logs:add_logs_command", "show the logs of all services, merged by time"),
    "doctor": (
        "edgewater_server.cli.doctor:add_doctor_command",
        "diagnose this installation; audit it with --security",
    ),
    "backup": (
        "edgewater_server.cli.backup:add_backup_command",
        "back up the data folder, even while the services run",
    ),
    "restore": ("edgewater_server.cli.backup:add_restore_command", "restore a backup"),
    "migrate": ("edgewater_server.cli.migrate:add_migrate_command", "move to Kafka and a bucket"),
    "repair": ("edgewater_server.cli.repair:add_repair_command", "find and repair damaged files in the data folder"),
    "demo": (
        "edgewater_server.cli.demo:add_demo_command",
        "try it out: a simulated plant (--plant), or a one-minute check",
    ),
    "functions": ("edge_agent.cli.functions:add_commands", "create and check functions: code that takes readings"),
    "agent": ("edge_agent.cli.agent:add_commands", "run or install the agent, which runs functions on a device"),
    "enroll": ("edgewater_server.cli.ca:add_enroll_command", "create a one-time token for a new device"),
    "ca": ("edgewater_server.cli.ca:add_ca_commands", "manage the CA, which issues device and service certificates"),
    "deploy": ("edgewater_server.cli.deploy:add_deploy_command", "send a function to devices, in stages with rollback"),
    "deployments": (
        "edgewater_server.cli.deployments:add_deployments_commands",
        "show, pause, roll back and remove deployed functions",
    ),
    "config": (
        "edgewater_server.cli.deployment_config:add_config_commands",
        "set a deployed function's values for devices or groups",
    ),
    "secrets": (
        "edgewater_server.cli.deployment_config:add_secrets_commands",
        "set a deployed function's passwords and keys",
    ),
    "login": ("edge_agent.cli.login:add_login_command", "log in to deploy from another machine than the server"),
    "mapping": ("stream_jobs.cli.mapping:add_commands", "ingest MQTT, Kafka and HTTP messages of other senders"),
    "gateway": (
        "edgewater_server.cli.gateway:add_gateway_command",
        "serve the HTTP gateway for calling functions on devices",
    ),
    "trace": ("edgewater_server.cli.gateway:add_trace_command", "trace a gateway call to its devices and rows"),
    "jobs": ("stream_jobs.cli.jobs:add_jobs_commands", "create, check and run stream jobs, which derive tables"),
    "lake": ("lake.cli.commands:add_commands", "inspect and maintain the tables"),
    "imports": ("edge_agent.cli.imports:add_commands", "list the imports of files, and undo one"),
    "dead-letters": ("stream_jobs.cli.dead_letters:add_commands", "list and replay data that could not be written"),
    "settings": ("edgewater.cli.settings:add_settings_command", "print all settings as a commented TOML file"),
    "completion": (
        "edgewater.cli.completion:add_completion_command",
        "print a completion script for bash, zsh or fish",
    ),
    "mqtt": ("edgewater_server.cli.brokers:add_mqtt_commands", "run the embedded MQTT broker, or configure Mosquitto"),
    "log": ("edgewater_server.cli.log_server:add_log_commands", "run the embedded Kafka-compatible message log"),
    "bridge": (
        "stream_jobs.cli.service_commands:add_bridge_commands",
        "run a bridge, which copies batches from MQTT to the log",
    ),
    "worker": (
        "stream_jobs.cli.service_commands:add_worker_commands",
        "run a worker, which writes the log's records to the tables",
    ),
    "controller": (
        "edgewater_server.cli.controller:add_controller_commands",
        "run the controller, which deploys functions to devices",
    ),
    "shards": ("stream_jobs.cli.shards:add_shards_commands", "balance devices across the log's partitions"),
    "kafka": ("edgewater_server.cli.brokers:add_kafka_commands", "run Apache Kafka as the message log"),
    "cluster": (
        "edgewater_server.cli.cluster:add_cluster_commands",
        "show Kafka's quorum and replicas, and who serves each shard",
    ),
}
"""For each command, the `module:function` that adds its options and subcommands, and its one-line description."""

EVERYDAY_GROUPS = {
    "get started": ("init", "up", "check", "demo"),
    "collect": ("agent", "deploy", "mapping", "import"),
    "use the data": ("query", "alarms"),
    "operate": ("status", "devices", "logs", "doctor", "backup", "repair"),
}
"""The headings of `edgewater --help`, with their commands."""

GROUPS = {
    "get started": ("init", "up", "check", "demo", "import", "query", "console"),
    "monitor and troubleshoot": ("status", "devices", "alarms", "controls", "logs", "doctor", "dead-letters"),
    "connect devices": ("functions", "agent", "enroll", "mapping", "gateway", "trace"),
    "deploy functions": ("deploy", "deployments", "config", "secrets", "login"),
    "process and store data": ("jobs", "lake", "imports", "dashboards", "backup", "restore", "migrate", "repair"),
    "configure": ("settings", "ca", "completion"),
    "run services separately, or in a cluster": (
        "mqtt",
        "log",
        "bridge",
        "worker",
        "controller",
        "shards",
        "kafka",
        "cluster",
    ),
}
"""The headings of `edgewater help --all`, with their commands."""

_USAGE = "usage: edgewater COMMAND [options]\n"
_SHORT_HELP_FOOTER = """
`edgewater help COMMAND` explains a command; `edgewater help --all` lists all.
"""
_FULL_HELP_FOOTER = """
which health check to use (start with status):
  status           Are the services running and keeping up?
  devices          Which devices have stopped sending?
  alarms list      Which alarm rules have fired?
  lake status      Up to when is each device's data complete?
  check            Do the project's files have mistakes?
  doctor           What is wrong with this server or device?
  repair           Are files of this stopped server damaged? It repairs them.
  cluster status   Are Kafka's nodes and replicas healthy?
  shards status    Is the load spread evenly across partitions?
  kafka status     Are the nodes started by `kafka up` running?

options:
  -h, --help   show help; add --all to list every command
  --version    print the version
  --debug      show tracebacks and debug logging

exit status:
  0    success
  1    failure; the message says what to do
  2    invalid command line
  3    agent run: unsent batches remain in the spool for the next start
  70   a bug in Edgewater; please report it
  130  interrupted by Ctrl-C
"""


def help_text(*, everything: bool = False) -> str:
    """Return the top-level help: one screen by default, or all commands if `everything` is true."""
    groups = GROUPS if everything else EVERYDAY_GROUPS
    sections = [f"{title}:\n{_format_commands(names)}" for title, names in groups.items()]
    if everything:
        return f"{_USAGE}\n" + "\n".join(sections) + _FULL_HELP_FOOTER
    return _USAGE + "".join(sections) + _SHORT_HELP_FOOTER


def _format_commands(names: tuple[str, ...]) -> str:
    return "".join(f"  {name:<13}{COMMANDS[name][1]}\n" for name in names)
