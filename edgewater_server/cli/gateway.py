"""The command `edgewater gateway`, and its clients: `trace`, `devices support`, and `logs` for a device."""

import argparse
import importlib.util
import json
import re
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError, StopError, quote_value, redact_url
from edgewater.install_advice import advise_install
from edgewater.protocol.names import check_device
from edgewater.settings.loading import add_options, flags_from, load_settings
from edgewater.text.escaping import escape_text
from edgewater_server.fleet.gateway.settings import GatewaySettings
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT

_ROWS_SHOWN = 20
_TIMEOUT_S = 30


def _describe(parser: argparse.ArgumentParser, description: str, *examples: str) -> None:
    parser.description = description
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = "examples:\n" + "".join(f"  edgewater {example}\n" for example in examples)


def add_gateway_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater gateway` to its parser."""
    _describe(
        parser,
        "Forwards HTTP requests for /f/NAME/, /d/DEVICE/f/NAME/ and /site/SITE/f/NAME/ to a device that serves the "
        f"function NAME, until Ctrl-C. `edgewater up` includes a gateway. Needs: {advise_install('console')}.",
        "gateway",
        "gateway --host 0.0.0.0 --identity gateway --config edgewater.toml",
    )
    parser.add_argument("--config", type=Path, metavar="FILE.toml", help="settings file: [gateway] and [[calls]]")
    add_options(parser, GatewaySettings)
    parser.set_defaults(run=_serve)


def _serve(arguments: argparse.Namespace) -> int:
    settings = load_settings(
        GatewaySettings, "gateway", file=arguments.config, flags=flags_from(arguments, GatewaySettings)
    )
    if importlib.util.find_spec("uvicorn") is None:
        raise StopError(f"the gateway needs uvicorn, not installed: {advise_install('console')}")
    from edgewater_server.fleet.gateway.service import run_gateway
    from stream_jobs.shared_status.sharing import find_status_log, share_status

    with share_status(find_status_log(arguments.config)):
        return run_gateway(
            settings, arguments.config, lambda url: print(f"calls {url}/f/NAME/   (Ctrl-C ends)", flush=True)
        )


def add_gateway_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that `fetch_from_gateway` needs."""
    parser.add_argument(
        "--dir", type=Path, default=DIRECTORY_DEFAULT, help="the stack's directory (default: %(default)s)"
    )
    parser.add_argument("--gateway", default="", metavar="URL", help="the gateway to use (default: the stack's)")
    parser.add_argument("--identity", type=Path, metavar="DIR", help="your client certificate, if one is required")


def fetch_from_gateway(arguments: argparse.Namespace, path: str) -> Any:
    """Return the gateway's JSON response for `path`. Raise StopError with the reason if the request fails."""
    import http.client

    from edgewater_server.fleet.controller.client import IDENTITIES
    from edgewater_server.fleet.gateway.client import create_connection, find_gateway_url

    url = arguments.gateway or find_gateway_url(arguments.dir)
    if not url:
        raise StopError(f"no gateway runs in {arguments.dir}; start `edgewater up`, or name one with --gateway")
    local_identity = arguments.dir / IDENTITIES / "local"
    identity = arguments.identity or (local_identity if local_identity.is_dir() else None)
    try:
        connection = create_connection(url, identity, _TIMEOUT_S, "--identity")
        connection.request("GET", path, headers={"Connection": "close"})
        with connection.getresponse() as response:
            document = json.load(response)
        if response.status != 200:
            raise StopError(escape_text(document["error"]))
    except (OSError, ValueError, KeyError, http.client.HTTPException) as error:
        raise StopError(f"the request to the gateway {redact_url(url)} failed: {error}") from None
    return document


def format_local_time(at_s: float) -> str:
    """Format a Unix time in this machine's time zone."""
    return f"{datetime.fromtimestamp(at_s, UTC).astimezone():%Y-%m-%d %H:%M:%S}"


def add_support_command(commands: Any) -> None:
    """Add `support` to the commands of `edgewater devices`."""
    parser = commands.add_parser("support", help="fetch a device's state and log as one file")
    _describe(
        parser,
        "Fetches versions, settings, state and the last lines of the log from a device, without secrets.",
        "devices support boiler-7",
    )
    parser.add_argument("device", help="the device's id")
    parser.add_argument("--out", type=Path, metavar="FILE.json", help="output file (default: DEVICE-support.json)")
    add_gateway_options(parser)
    parser.set_defaults(run=_save_support_file)


def _save_support_file(arguments: argparse.Namespace) -> int:
    report = fetch_from_gateway(arguments, f"/d/{check_device(arguments.device)}/f/@support")
    path = arguments.out or Path(f"{arguments.device}-support.json")
    path.write_text(json.dumps(report, indent=2) + "\n", "utf-8")
    print(f"wrote {path}; it contains the error messages of functions, so review it before you share it")
    return 0


def add_trace_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater trace` to its parser."""
    _describe(
        parser,
        "Traces a call: the devices that were tried, and the rows that it produced.",
        "trace 4bf92f3577b34da6a3ce929d0e0e4736",
    )
    parser.add_argument("id", metavar="ID", help="a response's Edgewater-Id header, or a row's trace column")
    add_gateway_options(parser)
    parser.set_defaults(run=_trace)


def _trace(arguments: argparse.Namespace) -> int:
    match = re.fullmatch(r"(?:00-)?([0-9a-f]{32})(?:-.*)?", arguments.id.strip().lower())
    if match is None:
        raise SettingsError(f"{quote_value(arguments.id)} is not a trace id; use 32 hexadecimal digits")
    lines = []
    for source in (_describe_calls, _describe_rows):
        try:
            lines += source(arguments, match[1])
        except StopError as error:
            print(f"({error})", file=sys.stderr)
    if not lines:
        raise StopError(f"neither a recent call nor a row has the trace {match[1]}")
    print("\n".join(map(escape_text, lines)))
    return 0


def _describe_calls(arguments: argparse.Namespace, trace: str) -> list[str]:
    lines = []
    for call in fetch_from_gateway(arguments, f"/calls/{trace}"):
        lines.append(
            f"call    {format_local_time(call['at'])}  " + "{request}: {outcome} {status}, {ms} ms".format_map(call)
        )
        lines += [f"device  {device}: {outcome}, {ms} ms" for device, outcome, ms in call["route"]]
    return lines


def _describe_rows(arguments: argparse.Namespace, trace: str) -> list[str]:
    from edgewater_server.status.reader import open_stack_lake
    from stream_jobs.jobs.arrow_columns import PROVENANCE

    snapshot = open_stack_lake(arguments.dir).snapshot()
    lines = []
    for table in snapshot.tables:
        if "trace" not in snapshot.query(f'FROM "{table}" LIMIT 0').arrow().column_names:
            continue
        rows = snapshot.query(f'FROM "{table}" WHERE starts_with(trace::VARCHAR, ?)', [trace]).arrow()
        for row in rows.slice(0, _ROWS_SHOWN).to_pylist():
            if row.get("row") == 0 and row.get("received_at"):
                lines.append(
                    f"log     {format_local_time(row['received_at'].timestamp())}  batch {row.get('seq')} "
                    f"of {row.get('device')}"
                )
            values = (f"{name}={value}" for name, value in row.items() if name not in PROVENANCE and value is not None)
            lines.append(f"lake    {table}: {', '.join(values)}")
        if rows.num_rows > _ROWS_SHOWN:
            lines.append(f"lake    {table}: {rows.num_rows - _ROWS_SHOWN:,} more")
    return lines
