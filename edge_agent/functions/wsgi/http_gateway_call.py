"""Pass a gateway call to a WSGI app, following PEP 3333.

Limits: reading a response stops as soon as it exceeds BODY_BYTES_MAX.
"""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from typing import Any

from edge_agent.functions.rows.plain_text import to_plain_text
from edgewater.protocol.call_messages import BODY_BYTES_MAX, Call, Reply, enforce_reply_limits
from edgewater.protocol.http_headers import combine_headers

from .http_errors import App


def call_wsgi_app(app: App, call: Call) -> Reply:
    """Return the app's response as a Reply. Exceptions from the app propagate."""
    body = bytearray()
    response_heads = []

    def start_response(status: str, headers: list[tuple[str, str]], _error: object = None) -> Callable[[bytes], None]:
        plain_headers = [(str(to_plain_text(name)), str(to_plain_text(value))) for name, value in headers]
        response_heads.append((int(status[:3]), plain_headers))
        return body.extend

    result = app(_build_environ(call), start_response)
    try:
        for chunk in result:
            body.extend(chunk)
            if len(body) > BODY_BYTES_MAX:
                break
    finally:
        if hasattr(result, "close"):
            result.close()

    # An app may call `start_response` again after an error, and the last call counts.
    status_code, headers = response_heads[-1] if response_heads else (0, [])
    if not 200 <= status_code <= 599:
        raise ValueError("the app gave no status from 200 to 599")
    return enforce_reply_limits(Reply(call.id, "done", status_code, headers, bytes(body)))


def _build_environ(call: Call) -> dict[str, Any]:
    headers = {}
    for name, value in combine_headers(call.headers).items():
        if "_" in name:
            continue  # WSGI maps hyphens to underscores, so such a header could spoof one that the gateway sets.
        if name == "content-type":
            headers["CONTENT_TYPE"] = value
        else:
            headers["HTTP_" + name.upper().replace("-", "_")] = value

    return {
        **headers,
        "HTTP_TRACEPARENT": f"00-{call.id[:32]}-{call.id[32:]}-01",
        "CONTENT_LENGTH": str(len(call.body)),
        "REQUEST_METHOD": call.method,
        "SCRIPT_NAME": call.prefix,
        "PATH_INFO": call.path,
        "QUERY_STRING": call.query,
        "SERVER_NAME": "gateway",
        "SERVER_PORT": "80",
        "SERVER_PROTOCOL": "HTTP/1.1",
        "wsgi.version": (1, 0),
        "wsgi.url_scheme": call.scheme,
        "wsgi.input": io.BytesIO(call.body),
        "wsgi.errors": sys.stderr,
        "wsgi.multithread": True,
        "wsgi.multiprocess": False,
        "wsgi.run_once": False,
    }
