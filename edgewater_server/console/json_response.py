"""Send a JSON response from middleware, which uses ASGI directly."""

import json
from typing import Any

from .asgi_types import Send


async def send_json(send: Send, status: int, document: dict[str, Any], *headers: tuple[str, str]) -> None:
    body = json.dumps(document).encode()
    all_headers = [("content-type", "application/json"), ("content-length", str(len(body))), *headers]
    await send(
        {
            "type": "http.response.start",
            "status": status,
            "headers": [(name.encode(), value.encode("latin-1")) for name, value in all_headers],
        }
    )
    await send({"type": "http.response.body", "body": body})
