"""The requests that a model process can make. Each is one atomic step, and other processes may run between any two."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

Operation = tuple[Any, ...]
"""A kind and its arguments:

    read path; list folder; delete path              as `lake.stores.storage.Storage`
    link path content, then sync folder              create in a directory, which is two steps
    put path content                                 create in an object store, which is one
    write path content                               a data file, durable
    sync_files paths
    lock folder; unlock folder                       `alone`
    load table; commit table base content            a table's Delta log
    free                                             is the lease taken for free now?
    emit event                                       what the process learned, for the checks
"""

Answer = Any
"""What `Storage` returns; `LOST`, `FAILED` or `RETRIED` in place of it when the service fails."""

LOST = "lost"
"""It took place, and the reply was lost."""
FAILED = "failed"
"""It did not take place, and the reply was lost."""
RETRIED = "retried"
"""It took place, its reply was lost, and the client library tried again by itself and heard "exists"."""


class PausedError(BaseException):
    """The process has asked for something that is not answered yet; nothing in the product may catch this."""


@dataclass
class Channel:
    """Between a process and the world: gives the answers it got before, then asks anew."""

    answers: list[Answer]
    live: Callable[[Operation], Answer]
    name: str
    directory: bool
    position: int = 0
    ids: int = 0
    notes: dict[str, Any] = field(default_factory=dict)

    def ask(self, operation: Operation) -> Answer:
        """The answer to `operation`."""
        if self.position < len(self.answers):
            answer = self.answers[self.position]
        else:
            answer = self.live(operation)
            self.answers.append(answer)
        self.position += 1
        return answer

    def emit(self, *event: Any) -> None:
        """Tell the checks what the process has learned."""
        self.ask(("emit", *event))

    def new_id(self) -> str:
        """128 bits that nobody else has, the same each time the process is run again."""
        self.ids += 1
        return f"{self.name.encode().hex():0>24}{self.ids:08x}"
