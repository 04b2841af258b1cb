"""`edgewater agent enroll` and `edgewater agent renew`: the identity of this device, or of a service on this
machine."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from edgewater.system.clock import moment
from edgewater.tls.certificate import Holder

__all__ = ["add_identity_commands"]


def add_identity_commands(subcommands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add `enroll` and `renew`."""
    enroll = subcommands.add_parser(
        "enroll",
        help="get this device's certificate with a one-time token",
        description="Make a key on this device and get its certificate, with a token that `edgewater enroll NAME` "
        "printed where the authority is. When it is broken off, the same token may be tried again.",
        epilog="examples:\n  edgewater agent enroll edgewater-1-AbC --identity /var/lib/edgewater/identity\n"
        "  edgewater agent enroll - --identity /var/lib/edgewater/identity  the token from standard input\n",
    )
    enroll.add_argument("token", metavar="TOKEN", help="the token; -: from standard input, which no process list shows")
    enroll.set_defaults(run=_enroll)
    renew = subcommands.add_parser(
        "renew",
        help="fetch what is new for an identity: certificate, authorities, revocations",
        description="Fetch what is new for an identity: a certificate when two thirds of its life are over, "
        "authorities, revocations. A running agent does this by itself; for services elsewhere let a timer do it "
        "daily.",
        epilog="examples:\n  edgewater agent renew --identity /etc/edgewater/bridge\n",
    )
    renew.set_defaults(run=_renew)
    for each in (enroll, renew):
        each.add_argument("--identity", type=Path, required=True, metavar="DIR", help="folder of the identity")


def _enroll(arguments: argparse.Namespace) -> int:
    from edge_agent.enrollment.client import enroll

    text = sys.stdin.read(10_000) if arguments.token == "-" else arguments.token  # noqa: S105 - the argument for stdin
    _say(enroll(text, arguments.identity), arguments.identity)
    return 0


def _renew(arguments: argparse.Namespace) -> int:
    from edge_agent.enrollment.client import renew

    _say(renew(arguments.identity), arguments.identity)
    return 0


def _say(holder: Holder, directory: Path) -> None:
    print(f"{directory} is the identity of {holder.name}, good until {moment(holder.until_s)}")
