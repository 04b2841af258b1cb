"""Define `edgewater agent enroll` and `renew`, which obtain the client certificate of a device or service."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from edgewater.system.clock import format_utc_minute
from edgewater.tls.certificate import CertificateInfo


def add_identity_commands(subcommands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    enroll = subcommands.add_parser(
        "enroll",
        help="get this device's certificate with a one-time token",
        description="Generate a key on this device and request its certificate. Get the token by running "
        "`edgewater enroll NAME` on the CA's machine. If enrollment is interrupted, retry with the same token.",
        epilog="examples:\n  edgewater agent enroll edgewater-1-AbC --identity /var/lib/edgewater/identity\n"
        "  edgewater agent enroll - --identity /var/lib/edgewater/identity  the token from standard input\n",
    )
    enroll.add_argument(
        "token", metavar="TOKEN", help="the token, or - to read it from standard input (hides it from ps)"
    )
    enroll.set_defaults(run=_enroll)
    renew = subcommands.add_parser(
        "renew",
        help="renew the client certificate and update CA certificates and revocation lists",
        description="Update the CA certificates and revocation lists, and renew the client certificate once two "
        "thirds of its lifetime have passed. A device's is also renewed after it has expired. A running agent does "
        "this automatically. For services on other machines, run it daily from a timer.",
        epilog="examples:\n  edgewater agent renew --identity /etc/edgewater/bridge\n",
    )
    renew.set_defaults(run=_renew)
    proxy_help = "HTTP proxy, http://[user:password@]host:port"
    for subparser in (enroll, renew):
        subparser.add_argument(
            "--identity", type=Path, required=True, metavar="DIR", help="folder of the key and certificate"
        )
    enroll.add_argument("--proxy", default="", metavar="URL", help=proxy_help)
    renew.add_argument("--proxy", metavar="URL", help=f"{proxy_help}, or '' for none (default: the one used last)")


def _enroll(arguments: argparse.Namespace) -> int:
    from edge_agent.enrollment.client import enroll
    from edgewater.tls.http_proxy import parse_proxy

    token = sys.stdin.read(10_000) if arguments.token == "-" else arguments.token  # noqa: S105 - the argument for stdin
    _print_certificate(enroll(token, arguments.identity, parse_proxy(arguments.proxy)), arguments.identity)
    return 0


def _renew(arguments: argparse.Namespace) -> int:
    from edge_agent.enrollment.client import read_last_proxy_url, renew
    from edgewater.tls.http_proxy import parse_proxy

    proxy_url = read_last_proxy_url(arguments.identity) if arguments.proxy is None else arguments.proxy
    _print_certificate(renew(arguments.identity, parse_proxy(proxy_url)), arguments.identity)
    return 0


def _print_certificate(holder: CertificateInfo, directory: Path) -> None:
    print(f"{directory} is the identity of {holder.name}, good until {format_utc_minute(holder.until_s)}")
