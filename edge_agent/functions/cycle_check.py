"""Detect `on_stream` functions that would read their own output, directly or indirectly, and so loop forever."""

from __future__ import annotations

from collections.abc import Mapping

from .api import FunctionDeclaration


def describe_cycle(functions: Mapping[str, FunctionDeclaration]) -> str:
    """Return an error message if the functions' streams form a cycle, or else an empty string."""
    readers = [
        (name, declaration.reads, declaration.stream) for name, declaration in functions.items() if declaration.reads
    ]

    def find_path(start: str, stream: str, visited: set[str]) -> tuple[str, ...]:
        """Return the functions on a path from `stream` to `start`, skipping the streams in `visited`."""
        visited.add(stream)
        for name, reads, writes in readers:
            if reads == stream:
                if writes == start:
                    return (name,)
                if writes not in visited and (remaining_path := find_path(start, writes, visited)):
                    return (name, *remaining_path)
        return ()

    for _, reads, _ in readers:
        path = find_path(reads, reads, set())
        if path:
            steps = ", ".join(f"{name} ({functions[name].reads} -> {functions[name].stream})" for name in path)
            return f"functions feed each other in a cycle: {steps}; make one of them write to another stream"
    return ""
