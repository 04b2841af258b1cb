"""Run asyncua's server on 127.0.0.1, as a machine that demands a login."""

import asyncio
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Self

from asyncua import ua
from asyncua.crypto.permission_rules import User, UserRole
from asyncua.sync import Server, ThreadLoop

PARENT = "ns=2;s=Press"
USER = "operator"
PASSWORD = "plum-kettle-4711"  # noqa: S105 - test data


class _UserManager:
    def __init__(self, passwords: list[str]) -> None:
        self._passwords = passwords

    def get_user(self, _server, username=None, password=None, **_options) -> User | None:
        if password:
            self._passwords.append(password)
        return User(role=UserRole.User) if (username, password) == (USER, PASSWORD) else None


async def _cancel_other_tasks() -> None:
    """End the tasks of sessions, which a stopped server leaves running."""
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def _to_variant(value: object) -> ua.Variant:
    return value if isinstance(value, ua.Variant) else ua.Variant.from_python(value)


class OpcUaServer:
    """A server with the object PARENT. Its variables are named by their paths, as `Running` or `Oil.Pressure`."""

    def __init__(self, port: int) -> None:
        self.url = f"opc.tcp://127.0.0.1:{port}"
        self.passwords: list[str] = []  # Those that clients have sent.
        self._loop = ThreadLoop()
        self._is_running = False

    def __enter__(self) -> Self:
        self._loop.start()
        self._server = Server(tloop=self._loop)
        self._server.set_endpoint(self.url)
        self._server.disable_clock()
        self.shift_clock(timedelta(0))
        self._server.set_security_policy([ua.SecurityPolicyType.NoSecurity])
        self._server.aio_obj.iserver.set_user_manager(_UserManager(self.passwords))

        self._namespace = self._server.register_namespace("urn:press")
        name = ua.QualifiedName("Press", self._namespace)
        self._folders = {"": self._server.nodes.objects.add_object_with_id(ua.NodeId.from_string(PARENT), name)}
        self._folders[""].add_property(self._namespace, "YearBuilt", 1999)
        return self

    def __exit__(self, *_exception: object) -> None:
        try:
            if self._is_running:
                self.stop()
            self._loop.post(_cancel_other_tasks())
        finally:
            self._loop.stop()

    def demand_encryption(self, certificate: Path, key: Path) -> None:
        self._loop.post(self._server.aio_obj.load_certificate(certificate))
        self._loop.post(self._server.aio_obj.load_private_key(key))
        self._server.set_security_policy([ua.SecurityPolicyType.Basic256Sha256_SignAndEncrypt])

    def shift_clock(self, offset: timedelta) -> None:
        self._server.aio_obj.iserver.aspace.set_attribute_value_callback(
            ua.NodeIds.Server_ServerStatus_CurrentTime,
            ua.AttributeIds.Value,
            lambda *_: ua.DataValue(ua.Variant.date_time(datetime.now(UTC) + offset)),
        )

    def refuse(self, path: str) -> None:
        """Refuse subscriptions to a variable, which can still be browsed."""
        del self._server.aio_obj.iserver.aspace[ua.NodeId(path, self._namespace)].attributes[ua.AttributeIds.Value]

    def start(self) -> None:
        self._server.start()
        self._is_running = True

    def stop(self) -> None:
        self._server.stop()
        self._is_running = False

    def add_variables(self, values: Mapping[str, object], time: datetime) -> None:
        parent = self._folders[""]
        for path, value in values.items():
            folder, _, name = path.rpartition(".")
            if folder not in self._folders:
                self._folders[folder] = parent.add_folder(self._namespace, folder)
                self._folders[folder].add_reference(parent.nodeid, ua.NodeIds.Organizes)  # Loops are legal.
            node_id = ua.NodeId(path, self._namespace)
            self._folders[folder].add_variable_with_id(node_id, ua.QualifiedName(name), _to_variant(value))
        self.write(values, time)

    def write(self, values: Mapping[str, object], time: datetime, quality: str = "Good") -> None:
        status = ua.StatusCode.from_name(quality)
        for path, value in values.items():
            sample = ua.DataValue(_to_variant(value), status, SourceTimestamp=time)
            self._server.write_attribute_value(ua.NodeId(path, self._namespace), sample)
