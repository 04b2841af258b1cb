"""The commands `edgewater ca ...` and `edgewater enroll`.

Modules that need `cryptography` are imported only when a command runs.
"""

import argparse
import json
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.cli.parser import make_duration_type
from edgewater.errors import SettingsError, quote_value
from edgewater.settings.loading import add_options, flags_from, load_settings
from edgewater.system.clock import format_utc_minute
from edgewater.system.network.listen_addresses import Address, format_host_port
from edgewater.text.durations import parse_duration_seconds
from edgewater.text.plurals import count_of
from edgewater.tls.certificate_names import is_host, is_user
from edgewater.tls.enrollment_messages import EnrollmentToken, parse_ca_url
from edgewater.tls.join_token import JoinToken
from edgewater.tls.login_token import CONTROLLER_PORT, LoginToken
from edgewater_server.fleet.ca.install_line import ACCEPT_OPTIONS, format_install_line, introduce_install_line
from edgewater_server.fleet.ca.settings import TOKEN_LIFE_MAX_S, CaSettings
from stream_jobs.cluster.hosts import require_first_host

from .ca_hosts import enroll_host, report_outdated_hosts, retire_host

if TYPE_CHECKING:
    from edgewater_server.fleet.ca.authority import CertificateAuthority

DIRECTORY_DEFAULT = Path("edgewater-ca")
STACK_CA_DIRECTORY = Path("edgewater-data") / "ca"
"""The CA that `edgewater up --host` creates. It is the default if DIRECTORY_DEFAULT does not exist."""
CERTIFICATE_LIFE = "90d"
TOKEN_LIFETIME = "1h"  # noqa: S105 - a duration, not a secret
JOIN_COMMAND_LIFETIME = "1d"
_THIS_MACHINE = ("127.0.0.1", "::1", "localhost")
_PORT_MAX = 65535


def add_ca_commands(parser: argparse.ArgumentParser) -> None:
    """Add `init`, `serve`, `issue`, `list`, `revoke`, `rotate`."""
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    init = commands.add_parser(
        "init",
        help="create a CA",
        description="Create a certificate authority (CA). Anyone who can read its directory can impersonate any "
        "device or service, so keep it on a dedicated machine.",
        epilog="examples:\n  edgewater ca init --dir /var/lib/edgewater-ca\n",
    )
    init.add_argument(
        "--certificate-life",
        type=make_duration_type("10s", "5y"),
        default=CERTIFICATE_LIFE,
        metavar="TIME",
        help=f"how long certificates are valid; they are renewed after two thirds of that time, and a device's also "
        f"after it has expired (default: {CERTIFICATE_LIFE})",
    )
    init.set_defaults(run=_init)
    serve = commands.add_parser(
        "serve",
        help="serve enrollment and renewal requests (HTTPS)",
        description="Serve the enrollment and renewal requests of devices and services until SIGTERM or Ctrl-C. "
        "Also renew the certificates that `edgewater ca issue` created on this machine.",
        epilog="examples:\n  edgewater ca serve --host 0.0.0.0 --url https://ca.example:8443\n",
    )
    serve.add_argument("--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [ca]")
    serve.add_argument("--run-dir", type=Path, default=None, metavar="DIR", help="directory for the status file")
    add_options(serve, CaSettings)
    serve.set_defaults(run=_serve)
    issue = commands.add_parser(
        "issue",
        help="issue a certificate for a service on this machine",
        description="Create a key and certificate for a service on this machine, without using the network; "
        "`edgewater ca serve` renews it.",
        epilog="examples:\n  edgewater ca issue service:bridge --out bridge-identity\n"
        "  edgewater ca issue service:mqtt --out mqtt-identity --host mqtt.example "
        '--reload "systemctl reload mosquitto"\n',
    )
    issue.add_argument("name", metavar="NAME", help="service:bridge, service:mqtt ...; or a device")
    issue.add_argument("--out", type=Path, required=True, metavar="DIR", help="folder for the key and certificate")
    _add_hosts(issue)
    issue.add_argument("--reload", default="", metavar="COMMAND", help="run after each renewal or change (no shell)")
    issue.set_defaults(run=_issue)
    listing = commands.add_parser(
        "list",
        help="list certificates and when they expire",
        description="Show the CAs, the valid certificates, and the expired ones with which devices may come back.",
        epilog="examples:\n  edgewater ca list --dir /var/lib/edgewater-ca\n",
    )
    listing.add_argument("--json", action="store_true", help="as one JSON document, with times in Unix seconds")
    listing.set_defaults(run=_list)
    revoke = commands.add_parser(
        "revoke",
        help="revoke the certificates of a device or service, or its password",
        description="Revoke all certificates and unused tokens of a name, or its password. Servers reject its "
        "new connections once they have reloaded revoked.pem. A revoked client's connection stays open until the "
        "server closes it. Clients leave a revoked server as soon as they have the new revoked.pem. For "
        "host:NAME, revoke the certificates of that host's services too, and remove it from the cluster.",
        epilog="examples:\n  edgewater ca revoke pump-7\n  edgewater ca revoke host:b\n",
    )
    revoke.add_argument("name", metavar="NAME", help="as `edgewater ca list` shows it")
    revoke.set_defaults(run=_revoke)
    rotate = commands.add_parser(
        "rotate",
        help="replace the CA with a new one, in three steps",
        description="Run the next step of a CA rotation: 1. create the new CA and trust both; 2. issue from the "
        "new CA; 3. drop the old CA. A step that would lock out a device or service fails, and names it.",
        epilog="examples:\n  edgewater ca rotate\n",
    )
    rotate.add_argument("--force", action="store_true", help="proceed even if a device or service must enroll again")
    rotate.set_defaults(run=_rotate)
    _add_directory(init, "--dir", new=True)
    for command in (serve, issue, listing, revoke, rotate):
        _add_directory(command, "--dir")


def add_enroll_command(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `edgewater enroll`."""
    parser.description = (
        "Print a one-time token with which a device or service gets its certificate: `edgewater agent enroll TOKEN "
        "--identity DIR` there. The token is a secret until it is used. Without a name, print the line that "
        "installs the agent on other machines and joins `edgewater up --host 0.0.0.0`, and on standard output the "
        "command that only runs it. Their device name defaults to the hostname; "
        "--device overrides it. For user:NAME, print the `edgewater login` command with which that person can deploy "
        "functions from another machine. For host:NAME, print the commands with which a further host joins this one "
        "in a cluster."
    )
    parser.epilog = (
        "examples:\n  edgewater enroll\n  edgewater enroll pump-7\n  edgewater enroll shelly-7 --password\n"
        "  edgewater enroll user:anna\n  edgewater enroll host:b --host b.example\n"
        "  edgewater enroll --url https://hub.example:18443 --mqtt-port 18883\n"
        "  edgewater enroll service:mqtt --host mqtt.example --life 10min\n"
    )
    parser.add_argument(
        "name", metavar="NAME", nargs="?", default="", help="the device, service:<role>, user:<name> or host:<name>"
    )
    parser.add_argument(
        "--password",
        action="store_true",
        help="create or reset a user name and password instead, for a small device that cannot use certificates",
    )
    _add_directory(parser, "--ca")
    _add_hosts(parser)
    parser.add_argument(
        "--life",
        type=make_duration_type("1s", f"{TOKEN_LIFE_MAX_S // 86_400}d"),
        metavar="TIME",
        help=f"token lifetime (default: {TOKEN_LIFETIME}; without a name: {JOIN_COMMAND_LIFETIME})",
    )
    parser.add_argument(
        "--url", default="", metavar="URL", help="the CA's URL as the device reaches it (default: the one it reported)"
    )
    parser.add_argument(
        "--mqtt-port",
        type=int,
        default=0,
        metavar="PORT",
        help="the broker's port on that host, if a router changes it",
    )
    parser.add_argument(
        "--controller",
        default="",
        metavar="HOST:PORT",
        help=f"for a user: the controller (default: that of `edgewater up`, else the CA's host and {CONTROLLER_PORT})",
    )
    parser.set_defaults(run=_enroll)


def _add_directory(parser: argparse.ArgumentParser, option: str, *, new: bool = False) -> None:
    use_stack_ca = not new and STACK_CA_DIRECTORY.exists() and not DIRECTORY_DEFAULT.exists()
    parser.add_argument(
        option,
        dest="dir",
        type=Path,
        default=STACK_CA_DIRECTORY if use_stack_ca else DIRECTORY_DEFAULT,
        metavar="DIR",
        help=f"the CA's directory (default: {DIRECTORY_DEFAULT}{'' if new else f', else {STACK_CA_DIRECTORY}'})",
    )


def _add_hosts(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--host", action="append", default=[], metavar="HOST", help="host name or IP for the certificate; repeatable"
    )


def _now_s() -> int:
    return int(time.time())


def _find_stack_ca(directory: Path) -> Path:
    """Return where `up` would have its CA, if `directory` is the default only because neither of them exists."""
    return STACK_CA_DIRECTORY if directory == DIRECTORY_DEFAULT and not directory.exists() else directory


def _open_authority(directory: Path) -> CertificateAuthority:
    from edgewater_server.fleet.ca.authority import CertificateAuthority

    _refuse_on_further_host(directory)
    return CertificateAuthority(directory)


def _refuse_on_further_host(directory: Path) -> None:
    if not directory.exists():
        require_first_host(_find_stack_ca(directory).parent)


def _init(arguments: argparse.Namespace) -> int:
    from edgewater_server.fleet.ca.authority import CertificateAuthority

    _refuse_on_further_host(arguments.dir)
    CertificateAuthority.create(arguments.dir, round(arguments.certificate_life), _now_s()).close()
    print(f"the CA is in {arguments.dir}; next: edgewater ca serve --dir {arguments.dir}")
    return 0


def _serve(arguments: argparse.Namespace) -> int:
    from edgewater_server.fleet.ca.service import run
    from stream_jobs.shared_status.sharing import find_status_log, share_status

    _refuse_on_further_host(arguments.dir)
    settings = load_settings(CaSettings, "ca", file=arguments.config, flags=flags_from(arguments, CaSettings))
    with share_status(find_status_log(arguments.config)):
        return run(arguments.dir, arguments.run_dir, settings)


def _issue(arguments: argparse.Namespace) -> int:
    from edgewater_server.fleet.ca.local_certificates import CertificateFolders, check_reload

    reload = check_reload(arguments.reload)
    CertificateFolders(_open_authority(arguments.dir)).issue(
        arguments.name, arguments.host, arguments.out, reload, _now_s()
    )
    print(f"{arguments.out} has the key and certificate of {arguments.name}")
    return 0


def _enroll(arguments: argparse.Namespace) -> int:
    from edgewater_server.fleet.ca.given_hosts import record_given_host

    default_life = TOKEN_LIFETIME if arguments.name else JOIN_COMMAND_LIFETIME
    life_s = round(arguments.life or parse_duration_seconds(default_life))
    if not 0 <= arguments.mqtt_port <= _PORT_MAX:
        raise SettingsError(f"option --mqtt-port is {arguments.mqtt_port}; use 1 to {_PORT_MAX}")
    if is_host(arguments.name):
        _refuse_on_further_host(arguments.dir)
        return enroll_host(arguments, _find_stack_ca(arguments.dir), life_s)

    authority = _open_authority(arguments.dir)
    if arguments.url:
        # The running servers then add this host to their certificates.
        record_given_host(authority.store, parse_ca_url(arguments.url)[0])

    if arguments.password:
        return _create_password(authority, arguments)
    if not arguments.name:
        return _print_join_command(authority, arguments, life_s)
    return _print_token(authority, arguments, life_s)


def _print_token(authority: CertificateAuthority, arguments: argparse.Namespace, life_s: int) -> int:
    from edgewater_server.fleet.ca.subject_names import is_device

    url = arguments.url or authority.store.setting("url")
    if not url:
        raise SettingsError(
            f"the CA's URL is not known yet; start `edgewater ca serve --dir {arguments.dir}`, or "
            "give --url https://host:port"
        )

    host, _ = parse_ca_url(url)
    controller = _controller_address(arguments.controller or authority.store.setting("controller"), host)
    if arguments.url and not arguments.controller:
        controller = format_host_port(host, Address.parse(controller).port)

    now_s = _now_s()
    token = authority.create_token(arguments.name, arguments.host, url, life_s, now_s)
    if is_user(arguments.name):
        line = f"edgewater login {LoginToken(controller, token).text()}"
        advice = "whoever runs it can deploy any code to the devices that accept deployments"
    else:
        line = token.text()
        advice = "on the device: edgewater agent enroll TOKEN --identity DIR"
    print(line, flush=True)
    print(f"valid once, until {format_utc_minute(now_s + life_s)}; {advice}", file=sys.stderr)

    if is_device(arguments.name) and (arguments.mqtt_port or authority.store.setting("mqtt")):
        _print_device_install_line(authority, arguments, token)
    if host in _THIS_MACHINE:
        print(
            f"the token contains {url}, which only this machine can reach; for other machines: edgewater ca serve "
            "--host 0.0.0.0 --url https://NAME:PORT",
            file=sys.stderr,
        )
    return 0


def _print_device_install_line(
    authority: CertificateAuthority, arguments: argparse.Namespace, token: EnrollmentToken
) -> None:
    from edgewater_server.fleet.ca.public_address import describe_private_address, find_broker

    try:
        join_token = JoinToken(find_broker(authority.store, token.url, arguments.mqtt_port), token)
    except SettingsError as error:
        # The token still works with a broker on another host.
        print(f"there is no install command, because {error}", file=sys.stderr)
        return

    line = format_install_line(join_token, "--device", arguments.name, *ACCEPT_OPTIONS)
    print(file=sys.stderr)
    _print_install_line(line, describe_private_address(join_token), arguments)


def _print_install_line(line: str, address_advice: list[str], arguments: argparse.Namespace) -> None:
    print(f"{introduce_install_line(line)}\n", file=sys.stderr)
    for advice in address_advice:
        print(advice, file=sys.stderr)
    if arguments.url and not arguments.mqtt_port:
        print(
            "The line starts with the broker's address; if its public port differs, add --mqtt-port.", file=sys.stderr
        )


def _controller_address(address: str | None, ca_host: str) -> str:
    if not address:
        return format_host_port(ca_host, CONTROLLER_PORT)
    try:
        host, port = parse_ca_url(f"https://{address}")
    except SettingsError:
        raise SettingsError(f"option --controller is {quote_value(address)}; write HOST:PORT") from None
    return format_host_port(host, port if address.endswith(f":{port}") else CONTROLLER_PORT)


def _create_password(authority: CertificateAuthority, arguments: argparse.Namespace) -> int:
    from edgewater_server.brokers.mqtt_broker.sensor_acl import check_sensor_name
    from edgewater_server.fleet.ca.public_address import find_broker
    from edgewater_server.fleet.ca.sensor_enrollment import enroll_sensor

    name = arguments.name
    if not name:
        raise SettingsError("the name is missing: edgewater enroll NAME --password")

    address = ""
    if arguments.url or arguments.mqtt_port:
        address = find_broker(authority.store, arguments.url, arguments.mqtt_port).host_and_port

    print(enroll_sensor(authority, check_sensor_name(name), _now_s(), address), flush=True)
    print(f"the password is shown only once; `edgewater ca revoke {name}` revokes it", file=sys.stderr)
    if authority.store.setting("mapped") == 0:
        print(
            "its messages are not stored yet: start `edgewater up` with a settings file (--config) that has\n"
            "  [[mappings]]\n"
            '  name = "sensors"\n'
            '  preset = "number"  # or shelly, tasmota, esphome: `edgewater mapping presets` lists them',
            file=sys.stderr,
        )
    return 0


def _print_join_command(authority: CertificateAuthority, arguments: argparse.Namespace, life_s: int) -> int:
    from edgewater_server.fleet.ca.join_token import create_join_commands

    now_s = _now_s()
    commands = create_join_commands(authority, life_s, now_s, arguments.url, arguments.mqtt_port)

    # Standard output has only the second command, because scripts take the token from it.
    _print_install_line(commands.install, commands.address_advice, arguments)
    until = format_utc_minute(now_s + life_s)
    print(f"The token works until {until}. Where Edgewater is installed, you can also run:", file=sys.stderr)
    print(commands.run, flush=True)
    return 0


def _list(arguments: argparse.Namespace) -> int:
    from edgewater_server.fleet.ca.reports import describe_ca, format_ca_description

    document = describe_ca(_open_authority(arguments.dir), _now_s())
    sys.stdout.write(
        json.dumps(document, indent=2) + "\n" if arguments.json else format_ca_description(document, time.time())
    )
    return 0


def _revoke(arguments: argparse.Namespace) -> int:
    from edgewater_server.fleet.ca.sensor_passwords import PASSWORDS, remove_sensor

    authority = _open_authority(arguments.dir)
    if remove_sensor(arguments.dir / PASSWORDS, arguments.name):
        print(f"revoked the password of {arguments.name}")
        report_outdated_hosts(authority)
        return 0

    if is_host(arguments.name):
        retire_host(authority, arguments.name)
    else:
        count = authority.revoke(arguments.name, _now_s())
        print(
            f"revoked {count_of(count, 'certificate')} of {arguments.name}; other machines learn of it when "
            "they renew, within a day"
        )
        print("the join commands for other machines were revoked too: `edgewater enroll` prints a new one")
    exit_code = _refresh_local_identities(authority)
    report_outdated_hosts(authority)
    return exit_code


def _rotate(arguments: argparse.Namespace) -> int:
    from edgewater_server.fleet.ca.reports import ROTATION_MESSAGES

    authority = _open_authority(arguments.dir)
    print(ROTATION_MESSAGES[authority.rotate(_now_s(), force=arguments.force)])
    return _refresh_local_identities(authority)


def _refresh_local_identities(authority: object) -> int:
    """Update the identity folders on this machine. Return the exit code 1 if one of them could not be updated."""
    from edgewater_server.fleet.ca.authority import CertificateAuthority
    from edgewater_server.fleet.ca.local_certificates import CertificateFolders

    assert isinstance(authority, CertificateAuthority)
    problems = CertificateFolders(authority).refresh(_now_s())
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0
