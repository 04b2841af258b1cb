"""Fetch a device's log through the gateway, which users on other machines usually cannot reach themselves."""

import contextlib
import http.client
import json
import re
from pathlib import Path
from typing import Any

from edgewater.errors import RejectError, RetryError, quote_value, redact_url
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.fixed_phrases import is_no_call_rule
from edgewater.protocol.names import check_device
from edgewater.tls.certificate_names import CONTROLLER_SERVICE
from edgewater_server.fleet.gateway.client import create_connection

_TIMEOUT_S = 30.0
_LINE_ID = re.compile(r"[A-Za-z0-9_.:-]{0,100}")


def fetch_device_log(gateway: str, identity: Path, device: str, after: str) -> Any:
    """Return the lines that follow the line `after`. Raise RetryError or RejectError with the gateway's reason."""
    if not gateway:
        raise RejectError("this controller knows no gateway, so it cannot fetch logs; start it with --gateway URL")
    if not _LINE_ID.fullmatch(after):
        raise RejectError(f"{quote_value(after)} is not the id of a log line")

    path = f"/d/{check_device(device)}/f/@logs?{after}"
    try:
        with contextlib.closing(create_connection(gateway, identity, _TIMEOUT_S, "--identity")) as connection:
            connection.request("GET", path)
            with connection.getresponse() as response:
                document = json.load(response)

        if response.status != http.HTTPStatus.OK:
            reason = str(document["error"])
            if response.status == http.HTTPStatus.FORBIDDEN and is_no_call_rule(reason, CONTROLLER_SERVICE):
                raise RejectError(
                    f'{reason}; add a [[calls]] rule with function = "@logs" and callers = "{CONTROLLER_SERVICE}" '
                    "to the gateway's settings file"
                )
            raise RetryError(reason)
        return document["log"]
    except (OSError, KeyError, TypeError, http.client.HTTPException, json.JSONDecodeError, *DECODE_ERRORS) as error:
        raise RetryError(f"the controller's request to the gateway {redact_url(gateway)} failed: {error}") from None
