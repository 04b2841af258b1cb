"""The commands `edgewater mqtt ...` and `edgewater kafka ...`.

Large libraries are imported only when a command runs.
"""

import argparse
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import SettingsError, StopError
from edgewater.settings.loading import add_options, flags_from, load_settings
from edgewater.settings.toml_file import TomlFile
from edgewater_server.brokers.kafka.nodes import KafkaSettings
from edgewater_server.brokers.mqtt_broker.mosquitto_config import MosquittoSettings
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings

if TYPE_CHECKING:
    from edgewater_server.fleet.ca.sensor_passwords import PasswordHashes

_CONFIG_HELP = "settings file, section [{}]"


def add_mqtt_commands(parser: argparse.ArgumentParser) -> None:
    """Add `run` (the embedded broker), `config`, `acl` and `passwords` (for Mosquitto)."""
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    run = commands.add_parser(
        "run",
        help="run the embedded MQTT broker in the foreground",
        description="Run the embedded MQTT broker in the foreground until SIGTERM or Ctrl-C. For many devices "
        "use Mosquitto: `edgewater mqtt config` prints its configuration.",
        epilog="examples:\n  edgewater mqtt run\n  edgewater mqtt run --host 0.0.0.0 --port 8883 --identity broker\n",
    )
    _add_config_and_run_dir(run, "mqtt")
    add_options(run, MqttSettings)
    run.set_defaults(run=_run_mqtt)
    config = commands.add_parser(
        "config",
        help="print a mosquitto.conf with the settings that Edgewater needs",
        description="Print a mosquitto.conf with the settings that Edgewater needs, and why. If the settings file "
        "has [[mappings]] that read MQTT, Mosquitto saves their waiting messages on disk.",
        epilog="examples:\n  edgewater mqtt config --port 1883 > mosquitto.conf\n  mosquitto -c mosquitto.conf\n"
        "  edgewater mqtt acl > broker/acl\n"
        "  edgewater mqtt config --host 0.0.0.0 --port 8883 --identity broker --local-port 1883 > mosquitto.conf\n",
    )
    config.add_argument("--config", type=Path, default=None, metavar="FILE.toml", help=_CONFIG_HELP.format("mosquitto"))
    add_options(config, MosquittoSettings)
    config.set_defaults(run=_print_mosquitto_configuration)
    acl = commands.add_parser(
        "acl",
        help="print the acl_file for Mosquitto: who may publish and read what",
        description="Print the acl_file for Mosquitto: what devices, bridges and mappings need, and nothing else. With "
        "--config, mappings may read the topics of the file's [[mappings]], devices may read the commands of its "
        "[controls], and its `grants` are added.",
        epilog="examples:\n  edgewater mqtt acl > acl\n  edgewater mqtt acl --config edgewater.toml\n"
        "  edgewater mqtt acl --grants '%u read plant/%u/set; zigbee2mqtt readwrite zigbee2mqtt/#'\n".replace(
            "%", "%%"
        ),
    )
    acl.add_argument("--config", type=Path, default=None, metavar="FILE.toml", help=_CONFIG_HELP.format("mosquitto"))
    acl.add_argument("--grants", default=None, metavar="TEXT", help="additional rules, separated by semicolons")
    acl.set_defaults(run=_print_mosquitto_acl)
    passwords = commands.add_parser(
        "passwords",
        help="print the password_file for Mosquitto: users of `edgewater enroll NAME --password`",
        description="Print the password_file for Mosquitto, with a hash for each user of `edgewater enroll NAME "
        "--password`. Their permissions are in the acl_file: give `edgewater mqtt acl` the same --passwords.",
        epilog="examples:\n  edgewater mqtt passwords --passwords edgewater-data/ca/passwords > broker/passwords\n",
    )
    passwords.add_argument(
        "--config", type=Path, default=None, metavar="FILE.toml", help=_CONFIG_HELP.format("mosquitto")
    )
    passwords.set_defaults(run=_print_mosquitto_passwords)
    for command in (acl, passwords):
        command.add_argument(
            "--passwords", default=None, metavar="FILE", help="the CA's file from `edgewater enroll NAME --password`"
        )


def add_kafka_commands(parser: argparse.ArgumentParser) -> None:
    """Add `up`, `down` and `status` (for a background cluster), `run` (foreground) and `fetch` (download the jars)."""
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    _add_kafka_background(commands)
    run = commands.add_parser(
        "run",
        help="run one or three nodes of Apache Kafka in the foreground (needs Java and Maven)",
        description="Run one or three nodes of Apache Kafka on this machine in the foreground until SIGTERM or "
        "Ctrl-C. Its jars are fetched once, from Maven Central.",
        epilog="examples:\n  edgewater kafka run --dir kafka-data --port 9092\n"
        "  edgewater kafka run --dir kafka-data --nodes 3\n",
    )
    run.add_argument("--dir", type=Path, required=True, metavar="DIR", help="directory of the cluster's data")
    _add_config_and_run_dir(run, "kafka")
    add_options(run, KafkaSettings)
    run.set_defaults(run=_run_kafka)
    fetch = commands.add_parser(
        "fetch",
        help="fetch Kafka's jars into the cache, and print where they are",
        description="Fetch Kafka's jars from Maven Central into $EDGEWATER_CACHE_DIR or ~/.cache/edgewater, and print "
        "where they are.",
        epilog="examples:\n  edgewater kafka fetch\n",
    )
    fetch.set_defaults(run=_fetch_kafka)


def _add_kafka_background(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    up = commands.add_parser(
        "up",
        help="start one or three nodes of Apache Kafka in the background (needs Java and Maven)",
        description="Start one or three nodes of Apache Kafka on this machine in the background, and return when they "
        "serve clients. A restart on the same directory resumes the same cluster on the same ports. A node that "
        "exits is restarted. Exit status: 0 if the cluster is running, even if it already was.",
        epilog="examples:\n  edgewater kafka up --dir kafka-data --nodes 3\n"
        "  edgewater kafka up --dir kafka-data --nodes 3 --host log.lan --identity identities/log\n",
    )
    down = commands.add_parser(
        "down",
        help="stop the background cluster",
        description="Stop the nodes gracefully and wait for them to exit. A node that does not exit is killed. No "
        "data is removed. Exit status: 0, even if no cluster was running.",
        epilog="examples:\n  edgewater kafka down --dir kafka-data\n",
    )
    status = commands.add_parser(
        "status",
        help="show the status of the background cluster",
        description="Show the cluster's nodes and processes, and its quorum and topics as `edgewater cluster status` "
        "does. Exit status: 0 if the cluster is healthy; 1 if it is not running or has a problem.",
        epilog="examples:\n  edgewater kafka status --dir kafka-data\n",
    )
    for command, action in ((up, _kafka_up), (down, _kafka_down), (status, _kafka_status)):
        command.add_argument("--dir", type=Path, required=True, metavar="DIR", help="directory of the cluster's data")
        command.set_defaults(run=action)
    up.add_argument("--config", type=Path, default=None, metavar="FILE.toml", help=_CONFIG_HELP.format("kafka"))
    add_options(up, KafkaSettings)
    status.add_argument("--json", action="store_true", help="print the status as one JSON document")


def _add_config_and_run_dir(parser: argparse.ArgumentParser, section: str) -> None:
    parser.add_argument("--config", type=Path, default=None, metavar="FILE.toml", help=_CONFIG_HELP.format(section))
    parser.add_argument("--run-dir", type=Path, default=None, metavar="DIR", help="directory for the status file")


def _run_mqtt(arguments: argparse.Namespace) -> int:
    from edgewater_server.brokers.mqtt_broker.mapping_sessions import SessionSource
    from edgewater_server.brokers.mqtt_broker.service import run
    from edgewater_server.stack.mapped_topics import MappedTopics
    from stream_jobs.ingest.mappings.stack_journal import JournalAccess
    from stream_jobs.shared_status.sharing import find_status_log, share_status

    settings = load_settings(MqttSettings, "mqtt", file=arguments.config, flags=flags_from(arguments, MqttSettings))
    mapped = _list_mapping_topics(arguments.config) if settings.identity else ()
    session_source = None
    if arguments.config is not None and (access := JournalAccess.from_environment()) is not None:
        session_source = SessionSource(access, MappedTopics(arguments.config).poll)

    with share_status(find_status_log(arguments.config)):
        return run(arguments.run_dir, settings, mapped, session_source, arguments.config)


def _list_mapping_topics(file: Path | None) -> list[str]:
    """Return the MQTT topic filters that the file's mappings subscribe to."""
    if file is None or "mappings" not in TomlFile.read(file).tables:
        return []
    from stream_jobs.ingest.mappings.definition.config import load_mappings

    return [topic for mapping in load_mappings(file) if mapping.uses_mqtt for topic in mapping.topics]


def _print_mosquitto_configuration(arguments: argparse.Namespace) -> int:
    from edgewater_server.brokers.mqtt_broker.mosquitto_config import (
        create_empty_password_file,
        list_mosquitto_notes,
        render_mosquitto_config,
    )

    flags = flags_from(arguments, MosquittoSettings)
    settings = load_settings(MosquittoSettings, "mosquitto", file=arguments.config, flags=flags)
    has_mappings = bool(_list_mapping_topics(arguments.config))
    empty_file = create_empty_password_file(settings)
    sys.stdout.write(render_mosquitto_config(settings, has_mappings=has_mappings, empty_file=empty_file))
    for note in list_mosquitto_notes(settings, has_mappings=has_mappings):
        print(f"note: {note}", file=sys.stderr)
    return 0


def _print_mosquitto_acl(arguments: argparse.Namespace) -> int:
    from edgewater_server.brokers.mqtt_broker.acl import (
        AccessControlList,
        build_command_rules,
        build_rules,
        parse_grants,
    )
    from edgewater_server.brokers.mqtt_broker.acl_markers import add_markers
    from edgewater_server.brokers.mqtt_broker.command_topics import read_command_topics
    from edgewater_server.brokers.mqtt_broker.rebirth_grants import build_rebirth_rules
    from edgewater_server.brokers.mqtt_broker.sensor_acl import describe_open_commands, sensor_rules

    flags = {"grants": arguments.grants, "passwords": arguments.passwords}
    settings = load_settings(MosquittoSettings, "mosquitto", file=arguments.config, flags=flags)
    base_rules = build_rules(mapped=_list_mapping_topics(arguments.config), grants=parse_grants(settings.grants))
    sensors = _load_password_users(settings.passwords) if settings.passwords else {}
    rules = [*add_markers(base_rules), *(rule for name in sensors for rule in sensor_rules(name))]
    commands = [] if arguments.config is None else read_command_topics(arguments.config)
    rules += build_command_rules(commands, list(sensors))
    if arguments.config is not None:
        rules += build_rebirth_rules(TomlFile.read(arguments.config))
    sys.stdout.write(AccessControlList(rules).render_acl_file())
    for warning in describe_open_commands(commands, sensors):
        print(f"warning: {warning}", file=sys.stderr)
    return 0


def _load_password_users(file: str) -> dict[str, PasswordHashes]:
    """Return the users that have a password. Raise StopError if the file does not exist."""
    from edgewater_server.fleet.ca.sensor_passwords import read_sensors

    if not Path(file).is_file():
        raise StopError(f"{file} does not exist; {_advise_password_file()}")
    return read_sensors(Path(file))


def _advise_password_file() -> str:
    """Return the next step for a user who has not named the CA's file of passwords."""
    from edgewater_server.cli.ca import DIRECTORY_DEFAULT, STACK_CA_DIRECTORY
    from edgewater_server.fleet.ca.sensor_passwords import PASSWORDS

    for folder in (DIRECTORY_DEFAULT, STACK_CA_DIRECTORY):
        if os.path.isfile(folder / PASSWORDS):
            return f"give --passwords {folder / PASSWORDS}"
    return f"`edgewater enroll NAME --password` creates the file `{PASSWORDS}` in the CA's folder"


def _print_mosquitto_passwords(arguments: argparse.Namespace) -> int:
    from edgewater_server.fleet.ca.sensor_passwords import render_mosquitto_passwords

    flags = {"passwords": arguments.passwords}
    settings = load_settings(MosquittoSettings, "mosquitto", file=arguments.config, flags=flags)
    if not settings.passwords:
        raise SettingsError(f"--passwords is missing; {_advise_password_file()}")
    sys.stdout.write(render_mosquitto_passwords(_load_password_users(settings.passwords)))
    return 0


def _run_kafka(arguments: argparse.Namespace) -> int:
    from edgewater_server.brokers.kafka.nodes import run

    settings = load_settings(KafkaSettings, "kafka", file=arguments.config, flags=flags_from(arguments, KafkaSettings))
    return run(arguments.dir, arguments.run_dir, settings)


def _kafka_up(arguments: argparse.Namespace) -> int:
    from edgewater.system.processes.own_command import edgewater_command
    from edgewater_server.cli.kafka_daemon import start_cluster

    flags = flags_from(arguments, KafkaSettings)
    if flags["identity"]:
        flags["identity"] = str(Path(str(flags["identity"])).expanduser().resolve())
    settings = load_settings(KafkaSettings, "kafka", file=arguments.config, flags=flags)
    directory = arguments.dir.resolve()
    options = [] if arguments.config is None else ["--config", str(arguments.config.resolve())]
    for name, value in flags.items():
        if value is None:
            continue
        options += [f"--{name.replace('_', '-')}", str(value).lower() if isinstance(value, bool) else str(value)]
    command = edgewater_command("kafka", "run", "--dir", directory, "--run-dir", directory / "run", *options)
    given_flags = {name: value for name, value in flags.items() if value is not None}
    cluster, started = start_cluster(directory, settings, command, given_flags)
    already = "" if started else "already, "
    print(f"Kafka serves clients at {cluster.bootstrap_servers} ({already}process {cluster.pid})")
    print(f"logs: {directory / 'kafka.log'} and {directory}/node-*/log")
    print(f"to stop it: edgewater kafka down --dir {arguments.dir}")
    return 0


def _kafka_down(arguments: argparse.Namespace) -> int:
    from edgewater_server.cli.kafka_daemon import stop_cluster

    print("Kafka has stopped" if stop_cluster(arguments.dir.resolve()) else f"no Kafka runs in {arguments.dir}")
    return 0


def _kafka_status(arguments: argparse.Namespace) -> int:
    from edgewater_server.cli.kafka_daemon import print_cluster_status

    return print_cluster_status(arguments.dir.resolve(), as_json=arguments.json)


def _fetch_kafka(_: argparse.Namespace) -> int:
    from edgewater_server.brokers.kafka.jars import fetch_jars

    sys.stdout.write(f"{fetch_jars()}\n")
    return 0
