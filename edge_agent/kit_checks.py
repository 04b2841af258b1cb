"""The checks with which `FunctionKit` notices what works in one test process and would fail on a device."""

from __future__ import annotations

import contextlib
import signal
import sys
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from types import CodeType, ModuleType

from .functions.user_errors import CLEANUP_S, TimeoutExit


def _interrupt(*_: object) -> None:
    raise TimeoutExit


class RealTimeLimit:
    """A context manager that raises TimeoutError if its body takes longer than `timeout_s` of real time.

    The body is interrupted in the main thread of a system that has timers. Elsewhere it is judged when it has ended.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._restore = contextlib.ExitStack()
        self._started_s = 0.0

    def __enter__(self) -> None:
        self._started_s = time.monotonic()
        if hasattr(signal, "setitimer") and threading.current_thread() is threading.main_thread():
            handler = signal.signal(signal.SIGALRM, _interrupt)
            timer = signal.setitimer(signal.ITIMER_REAL, self._timeout_s, CLEANUP_S)  # The repeat stands for the kill.
            # The test runner may have a timer of its own.
            self._restore.callback(signal.signal, signal.SIGALRM, handler)
            self._restore.callback(signal.setitimer, signal.ITIMER_REAL, *timer)

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._restore.close()
        if isinstance(error, TimeoutExit) or time.monotonic() - self._started_s > self._timeout_s:
            text = f"it exceeded its timeout of {self._timeout_s:g} s, so its process is restarted"
            traceback = None if error is None else error.__traceback__
            raise TimeoutError(text).with_traceback(traceback) from None


def list_helper_modules(module: ModuleType) -> list[ModuleType]:
    """Return the modules from the same folder that `module` has imported under a name."""
    folder = Path(getattr(module, "__file__", None) or "").resolve().parent
    imported = [value for value in vars(module).values() if type(value) is ModuleType]

    helpers = []
    for candidate in imported:
        file = getattr(candidate, "__file__", None) or sys.prefix  # A built-in module has no file.
        if Path(file).resolve().parent == folder:
            helpers.append(candidate)
    return helpers


def _list_used_names(code: CodeType) -> set[str]:
    nested = [constant for constant in code.co_consts if isinstance(constant, CodeType)]
    return set(code.co_names).union(*map(_list_used_names, nested))


class SharedVariableCheck:
    """Notices that one function assigns a variable that another one uses, in modules that are loaded only once."""

    def __init__(self, modules: Iterable[ModuleType], functions: Mapping[str, object]) -> None:
        self._modules = list(modules) if len(functions) > 1 else []
        self._used_names: dict[str, set[str]] = {}
        for name, call in functions.items():
            if code := getattr(call, "__code__", None):
                self._used_names[name] = _list_used_names(code)
        self._reported: set[tuple[str, str]] = set()
        self.pending: list[str] = []

    @contextlib.contextmanager
    def watch(self, function: str) -> Iterator[None]:
        """Add a warning to `pending` for each such variable that `function` assigns in the body."""
        snapshots = [dict(vars(module)) for module in self._modules]
        yield
        for module, before in zip(self._modules, snapshots, strict=True):
            for variable, value in list(vars(module).items()):
                if variable not in before or before[variable] is not value:
                    self._report(function, module, variable)

    def _report(self, function: str, module: ModuleType, variable: str) -> None:
        readers = [name for name, used in self._used_names.items() if name != function and variable in used]
        if readers and (module.__name__, variable) not in self._reported:
            self._reported.add((module.__name__, variable))
            self.pending.append(
                f"it assigns {module.__name__}.{variable}, which {readers[0]} uses; on a device each function has its "
                "own process and does not see that; pass the value through on_stream() or a file in state_dir()"
            )
