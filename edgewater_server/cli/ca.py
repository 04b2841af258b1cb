"""The commands `edgewater ca ...` and `edgewater enroll`: what they take, and where they go.

What needs `cryptography` is imported when a command runs.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import SettingsError
from edgewater.settings.loading import add_options, flags_from, load
from edgewater.settings.values import convert
from edgewater.system.clock import moment
from edgewater.tls.enrollment_messages import host_and_port
from edgewater_server.ca.settings import CaSettings

if TYPE_CHECKING:
    from edgewater_server.ca.authority import Authority

__all__ = ["add_ca_commands", "add_enroll_command"]

DIRECTORY_DEFAULT = Path("edgewater-ca")
OF_UP = Path("edgewater-data") / "ca"
"""The one that `edgewater up --host` keeps: it is meant where there is no other."""
CERTIFICATE_LIFE = "90d"
LIFE_OF_TOKENS, LIFE_OF_LINES = "1h", "1d"
_THIS_MACHINE = ("127.0.0.1", "::1", "localhost")
_CERTIFICATE_LIFE_MIN_S = 10
_CERTIFICATE_LIFE_MAX_S = 5 * 365 * 24 * 3600
_TOKEN_LIFE_MAX_S = 30 * 24 * 3600


def add_ca_commands(parser: argparse.ArgumentParser) -> None:
    """Add `init`, `serve`, `issue`, `list`, `revoke`, `rotate`."""
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    init = commands.add_parser(
        "init",
        help="make a CA",
        description="Make a CA. Whoever can read its directory can be anybody: keep it on a machine of its own.",
        epilog="examples:\n  edgewater ca init --dir /var/lib/edgewater-ca\n",
    )
    init.add_argument(
        "--certificate-life",
        default=CERTIFICATE_LIFE,
        metavar="TIME",
        help=f"how long certificates hold; renewed at two thirds of it, so a device may be off for the last third "
        f"(default: {CERTIFICATE_LIFE})",
    )
    init.set_defaults(run=_init)
    serve = commands.add_parser(
        "serve",
        help="answer devices that enrol and renew (HTTPS)",
        description="Answer devices and services that enrol and renew, until SIGTERM or Ctrl-C, and keep the "
        "certificates that `edgewater ca issue` made on this machine fresh.",
        epilog="examples:\n  edgewater ca serve --host 0.0.0.0 --url https://ca.example:8443\n",
    )
    serve.add_argument("--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [ca]")
    serve.add_argument("--run-dir", type=Path, default=None, metavar="DIR", help="directory for the status file")
    add_options(serve, CaSettings)
    serve.set_defaults(run=_serve)
    issue = commands.add_parser(
        "issue",
        help="make the certificate of a service on this machine",
        description="Make the key and certificate of a service on this machine, without the network; "
        "`edgewater ca serve` renews it.",
        epilog="examples:\n  edgewater ca issue service:bridge --out bridge-identity\n"
        "  edgewater ca issue service:mqtt --out mqtt-identity --host mqtt.example "
        '--reload "systemctl reload mosquitto"\n',
    )
    issue.add_argument("name", metavar="NAME", help="service:bridge, service:mqtt ...; or a device")
    issue.add_argument("--out", type=Path, required=True, metavar="DIR", help="the folder for both")
    _add_hosts(issue)
    issue.add_argument("--reload", default="", metavar="COMMAND", help="run when the folder has changed (no shell)")
    issue.set_defaults(run=_issue)
    listing = commands.add_parser(
        "list",
        help="who has a certificate, and until when",
        description="Show the CAs, and who has a certificate that holds.",
        epilog="examples:\n  edgewater ca list --dir /var/lib/edgewater-ca\n",
    )
    listing.add_argument("--json", action="store_true", help="as one JSON document, with times in Unix seconds")
    listing.set_defaults(run=_list)
    revoke = commands.add_parser(
        "revoke",
        help="take back the certificates of a device or service, or its password",
        description="Take back all certificates and open tokens of a name, or its password. Servers refuse it "
        "from the next connection on, when they have read revoked.pem anew; an open connection stays until the server "
        "ends it.",
        epilog="examples:\n  edgewater ca revoke pump-7\n",
    )
    revoke.add_argument("name", metavar="NAME", help="as `edgewater ca list` shows it")
    revoke.set_defaults(run=_revoke)
    rotate = commands.add_parser(
        "rotate",
        help="replace the CA by a new one, in three steps",
        description="Take the next step from one CA to another: 1. make the new one, both are trusted; 2. issue "
        "from the new one; 3. drop the old one. A step that would cut somebody off is refused, and says whom.",
        epilog="examples:\n  edgewater ca rotate\n",
    )
    rotate.add_argument("--force", action="store_true", help="also when somebody is cut off and needs a new token")
    rotate.set_defaults(run=_rotate)
    _add_directory(init, "--dir", new=True)
    for command in (serve, issue, listing, revoke, rotate):
        _add_directory(command, "--dir")


def add_enroll_command(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `edgewater enroll`."""
    parser.description = (
        "Print a one-time token with which a device or service gets its certificate: `edgewater agent enroll TOKEN "
        "--identity DIR` there. The token is a secret until it is used. Without a name: the command by which further "
        "machines join `edgewater up --host 0.0.0.0`, each under its host's name or --device."
    )
    parser.epilog = (
        "examples:\n  edgewater enroll\n  edgewater enroll pump-7\n  edgewater enroll shelly-7 --password\n"
        "  edgewater enroll service:mqtt --host mqtt.example --life 10min\n"
    )
    parser.add_argument("name", metavar="NAME", nargs="?", default="", help="the device, or service:<role>")
    parser.add_argument(
        "--password",
        action="store_true",
        help="a user and a password instead, for a small device without certificates; anew, when it has one",
    )
    _add_directory(parser, "--ca")
    _add_hosts(parser)
    parser.add_argument(
        "--life", metavar="TIME", help=f"good for so long (default: {LIFE_OF_TOKENS}; without a name: {LIFE_OF_LINES})"
    )
    parser.add_argument(
        "--url", default="", metavar="URL", help="where the device reaches `ca serve` (default: it says)"
    )
    parser.set_defaults(run=_enroll)


def _add_directory(parser: argparse.ArgumentParser, option: str, *, new: bool = False) -> None:
    of_up = not new and OF_UP.exists() and not DIRECTORY_DEFAULT.exists()
    parser.add_argument(
        option,
        dest="dir",
        type=Path,
        default=OF_UP if of_up else DIRECTORY_DEFAULT,
        metavar="DIR",
        help=f"the CA's directory (default: {DIRECTORY_DEFAULT}{'' if new else f', else {OF_UP}'})",
    )


def _add_hosts(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--host", action="append", default=[], metavar="HOST", help="name or address of a server there; may be repeated"
    )


def _seconds(option: str, text: str, least: int, most: int) -> int:
    found: int = convert(int, f"{option}_s", text, f"option --{option}")
    if not least <= found <= most:
        raise SettingsError(f"option --{option} is {text}; use {least}s to {most // 86_400}d")
    return found


def _now_s() -> int:
    return int(time.time())


def _init(arguments: argparse.Namespace) -> int:
    from edgewater_server.ca.authority import Authority

    life_s = _seconds("certificate-life", arguments.certificate_life, _CERTIFICATE_LIFE_MIN_S, _CERTIFICATE_LIFE_MAX_S)
    Authority.create(arguments.dir, life_s, _now_s()).close()
    print(f"the CA is in {arguments.dir}; next: edgewater ca serve --dir {arguments.dir}")
    return 0


def _serve(arguments: argparse.Namespace) -> int:
    from edgewater_server.ca.service import run

    settings = load(CaSettings, "ca", file=arguments.config, flags=flags_from(arguments, CaSettings))
    return run(arguments.dir, arguments.run_dir, settings)


def _issue(arguments: argparse.Namespace) -> int:
    from edgewater_server.ca.authority import Authority
    from edgewater_server.ca.local_certificates import Folders, check_reload

    reload = check_reload(arguments.reload)
    Folders(Authority(arguments.dir)).issue(arguments.name, arguments.host, arguments.out, reload, _now_s())
    print(f"{arguments.out} has the key and certificate of {arguments.name}")
    return 0


def _enroll(arguments: argparse.Namespace) -> int:
    from edgewater_server.ca.authority import Authority

    life = arguments.life or (LIFE_OF_TOKENS if arguments.name else LIFE_OF_LINES)
    life_s = _seconds("life", life, 1, _TOKEN_LIFE_MAX_S)
    authority = Authority(arguments.dir)
    if arguments.password:
        return _give_password(authority, arguments.name)
    if not arguments.name:
        return _invite(authority, life_s)
    url = arguments.url or authority.store.setting("url")
    if not url:
        raise SettingsError(
            f"nobody knows yet where devices reach the CA; start `edgewater ca serve --dir {arguments.dir}`, or "
            "give --url https://host:port"
        )
    host, _ = host_and_port(url)
    now_s = _now_s()
    token = authority.token(arguments.name, arguments.host, url, life_s, now_s)
    print(token.text(), flush=True)
    print(
        f"good once, until {moment(now_s + life_s)}; on the device: edgewater agent enroll TOKEN --identity DIR",
        file=sys.stderr,
    )
    if host in _THIS_MACHINE:
        print(
            f"it names {url}, which only this machine reaches; for others: edgewater ca serve --host 0.0.0.0 --url "
            "https://NAME:PORT",
            file=sys.stderr,
        )
    return 0


def _give_password(authority: Authority, name: str) -> int:
    from edgewater_server.ca.sensor_enrollment import enrol_sensor
    from edgewater_server.mqtt_broker.sensor_acl import check_sensor

    if not name:
        raise SettingsError("whose password? edgewater enroll NAME --password")
    print(enrol_sensor(authority, check_sensor(name), _now_s()), flush=True)
    print(f"it is shown once; `edgewater ca revoke {name}` takes it away", file=sys.stderr)
    if authority.store.setting("mapped") == 0:
        print(
            "nothing becomes of its messages yet: start `edgewater up` with a settings file (--config) that has\n"
            "  [[mappings]]\n"
            '  name = "sensors"\n'
            '  preset = "number"  # or shelly, tasmota, esphome: `edgewater mapping presets` lists them',
            file=sys.stderr,
        )
    return 0


def _invite(authority: Authority, life_s: int) -> int:
    from edgewater_server.ca.join_token import invitation

    now_s = _now_s()
    print(invitation(authority, life_s, now_s), flush=True)
    print(f"for other machines, until {moment(now_s + life_s)}", file=sys.stderr)
    return 0


def _list(arguments: argparse.Namespace) -> int:
    from edgewater_server.ca.authority import Authority
    from edgewater_server.ca.reports import listed, shown_list

    document = listed(Authority(arguments.dir), _now_s())
    sys.stdout.write(json.dumps(document, indent=2) + "\n" if arguments.json else shown_list(document, time.time()))
    return 0


def _revoke(arguments: argparse.Namespace) -> int:
    from edgewater_server.ca.authority import Authority
    from edgewater_server.ca.sensor_passwords import PASSWORDS, remove_sensor

    authority = Authority(arguments.dir)
    if remove_sensor(arguments.dir / PASSWORDS, arguments.name):
        print(f"{arguments.name} has no password any more")
        return 0
    count = authority.revoke(arguments.name, _now_s())
    print(f"{arguments.name} has {count} certificates less; servers elsewhere learn it when they renew, within a day")
    print("lines for further machines have ended with it: `edgewater enroll` prints a new one")
    return _refresh(authority)


def _rotate(arguments: argparse.Namespace) -> int:
    from edgewater_server.ca.authority import Authority
    from edgewater_server.ca.reports import NEXT_STEPS

    authority = Authority(arguments.dir)
    print(NEXT_STEPS[authority.rotate(_now_s(), force=arguments.force)])
    return _refresh(authority)


def _refresh(authority: object) -> int:
    """Bring the folders of this machine what has changed; 1 when one of them could not be."""
    from edgewater_server.ca.authority import Authority
    from edgewater_server.ca.local_certificates import Folders

    assert isinstance(authority, Authority)
    problems = Folders(authority).refresh(_now_s())
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0
