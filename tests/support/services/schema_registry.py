"""A small schema registry with Confluent's protocol, for Confluent's serializers and for mappings."""

import base64
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit


class FakeRegistry:
    """Keeps schemas in memory. Set `failure` to a status and a body to answer every request with them."""

    def __init__(self, login="", tls=None):
        self.failure = None
        self.requests = []
        self._login = login
        self._schemas = []
        self._versions = {}
        self._lock = threading.Lock()
        registry = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                status, answer = registry._answer(self.path, content, self.headers.get("Authorization"))
                body = answer if isinstance(answer, bytes) else json.dumps(answer).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def do_POST(self):
                self.do_GET()

            def log_message(self, *arguments):
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self._server.server_port}"

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()

    def register(self, subject, schema):
        """Add a schema, given as the body of a request, and return its id and its version."""
        with self._lock:
            if schema not in self._schemas:
                self._schemas.append(schema)
            schema_id = self._schemas.index(schema) + 1
            versions = self._versions.setdefault(subject, [])
            if schema_id not in versions:
                versions.append(schema_id)
            return schema_id, versions.index(schema_id) + 1

    def _answer(self, target, content, authorization):
        self.requests.append(target)
        if self.failure is not None:
            return self.failure
        if self._login and authorization != f"Basic {base64.b64encode(self._login.encode()).decode()}":
            return 401, {"error_code": 401, "message": "Unauthorized"}

        url = urlsplit(target)
        match [unquote(part) for part in url.path.strip("/").split("/")]:
            case ["subjects", subject] | ["subjects", subject, "versions"] if content:
                schema = json.loads(content)
                schema_id, version = self.register(subject, schema)
                return 200, {**schema, "id": schema_id, "subject": subject, "version": version}
            case ["subjects", subject, "versions", version] if subject in self._versions:
                return 200, self._format(self._versions[subject][int(version) - 1], url.query)
            case ["schemas", "ids", schema_id] if 1 <= int(schema_id) <= len(self._schemas):
                return 200, self._format(int(schema_id), url.query)
            case ["schemas", "ids", _]:
                return 404, {"error_code": 40403, "message": "Schema not found"}
            case ["subjects"]:
                return 200, list(self._versions)
            case ["associations", *_]:
                return 200, []
        return 404, {"error_code": 40401, "message": "Subject not found"}

    def _format(self, schema_id, query):
        schema = self._schemas[schema_id - 1]
        if schema.get("schemaType") == "PROTOBUF" and parse_qs(query).get("format") != ["serialized"]:
            return {**schema, "schema": 'syntax = "proto3";'}
        return schema
