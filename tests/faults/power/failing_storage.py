"""Lake storage whose Nth operation fails, either before or after it takes effect."""

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import BinaryIO

from edgewater.errors import RetryError
from lake.stores.storage import DirectoryStorage

OPERATIONS = ("create", "read", "list", "delete", "sync", "open_output", "sync_files", "size")


class FailingStorage(DirectoryStorage):
    """Storage that, like a real store, does not tell its caller whether a failed operation took effect."""

    def __init__(self, root: str | Path, nth: int, *, answer_lost: bool) -> None:
        super().__init__(root)
        self._calls_until_failure = nth
        self._answer_lost = answer_lost
        self.failed = ""

    def _perform[T](self, name: str, path: str, operation: Callable[[], T]) -> T:
        self._calls_until_failure -= 1
        if self._calls_until_failure:
            return operation()
        self.failed = f"{name} {path}"
        if self._answer_lost:
            operation()
        raise RetryError(f"{name} {path}: no answer")

    def create(self, path: str, content: bytes, point: str) -> bool:
        return self._perform("create", path, lambda: super(FailingStorage, self).create(path, content, point))

    def read(self, path: str) -> bytes | None:
        return self._perform("read", path, lambda: super(FailingStorage, self).read(path))

    def list(self, folder: str) -> list[str]:
        return self._perform("list", folder, lambda: super(FailingStorage, self).list(folder))

    def delete(self, path: str) -> None:
        self._perform("delete", path, lambda: super(FailingStorage, self).delete(path))

    def sync(self, folder: str) -> None:
        self._perform("sync", folder, lambda: super(FailingStorage, self).sync(folder))

    def open_output(self, path: str) -> BinaryIO:
        if self._calls_until_failure == 1 and self._answer_lost:
            # The file stays empty, because the caller retries with another name.
            self._calls_until_failure, self.failed = 0, f"open_output {path}"
            super().open_output(path).close()
            raise RetryError(f"open_output {path}: no answer")
        return self._perform("open_output", path, lambda: super(FailingStorage, self).open_output(path))

    def sync_files(self, paths: Iterable[str]) -> None:
        all_paths = [*paths]
        self._perform("sync_files", ", ".join(all_paths), lambda: super(FailingStorage, self).sync_files(all_paths))

    def size(self, path: str) -> int | None:
        return self._perform("size", path, lambda: super(FailingStorage, self).size(path))
