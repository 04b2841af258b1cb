"""Build the install line: one shell command that turns a fresh Debian or Raspberry Pi OS into a device.

The line fetches the bootstrap (`bootstrap.py`) from the CA, and runs it only if it has the digest in the line. That
first connection therefore needs no trust, and carries no secret.

Guarantees: the token is not an argument of any process, because `echo` is built into the shell.

Limits: the device must reach the CA without a proxy.
"""

import hashlib
import shlex
from pathlib import Path

from edgewater.system.network.listen_addresses import format_host_port
from edgewater.tls.enrollment_messages import parse_ca_url
from edgewater.tls.join_token import JoinToken

BOOTSTRAP_PATH = "/install.py"
ACCEPT_OPTIONS = ("--accept-deployments", "--accept-upgrades")

# A fresh system may lack curl and wget. `_create_unverified_context` is the documented way to opt out (PEP 476).
_LOADER = (
    "import hashlib,http.client as h,ssl,sys;sys.tracebacklimit=0;"
    'a="{address}";'
    'sys.excepthook=lambda t,e,b:sys.exit(f"edgewater: no download from {{a}}: {{e}}; '
    'check the server, its firewall and, behind a router, url in section [ca]");'
    'x=ssl._create_unverified_context();x.set_alpn_protocols(["http/1.1"]);'
    'c=h.HTTPSConnection("{host}",{port},timeout=60,context=x);c.request("GET","{path}");'
    "s=c.getresponse().read(99999);"
    'exec(s) if hashlib.sha256(s).hexdigest()=="{digest}" '
    'else sys.exit(f"edgewater: the download was changed, so nothing was run; '
    'if {{a}} is your server, get a new line with edgewater enroll")'
)
_AS_ROOT = "$(command -v sudo)"
"""Debian has no sudo if root has a password. The line is then run by root, and this expands to nothing."""


def read_bootstrap() -> bytes:
    """Return the bootstrap's source."""
    return Path(__file__).with_name("bootstrap.py").read_bytes()


def format_install_line(join_token: JoinToken, *options: str) -> str:
    """Return the line. It ends with `options` for `edgewater agent install`, so that users can add their own."""
    host, port = parse_ca_url(join_token.token.url)
    address = format_host_port(host, port)
    digest = hashlib.sha256(read_bootstrap()).hexdigest()
    loader = _LOADER.format(address=address, host=host, port=port, path=BOOTSTRAP_PATH, digest=digest)

    python = shlex.join(["python3", "-Ic", loader, *options])
    return f"echo {shlex.quote(join_token.text())} | {_AS_ROOT} {python}"


def introduce_install_line(line: str, indent: str = "") -> str:
    """Return a line that has ACCEPT_OPTIONS, with an explanation. It stands alone, so that it is easy to select."""
    return (
        f"{indent}To add a device, paste this line on a 64-bit Debian or Raspberry Pi OS. Its last two options let\n"
        f"{indent}this server run code there and upgrade the agent; leave both out to allow neither.\n\n{line}"
    )
