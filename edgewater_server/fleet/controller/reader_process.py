"""Read the lake in a short-lived process, because pyarrow and DuckDB would add 150 MB to the controller."""

import asyncio
import contextlib
import sys
from collections.abc import Sequence

import msgspec

from edgewater.errors import RetryError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type

_READ_TIMEOUT_S = 50.0


async def run_reader[T](module: str, arguments: Sequence[str], result_type: type[T]) -> T:
    """Run a module, and decode the JSON that it prints. Raise RetryError if it fails or takes too long."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", module, *arguments),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )

    try:
        output, errors = await asyncio.wait_for(process.communicate(), _READ_TIMEOUT_S)
        if process.returncode == 0:
            return msgspec.json.decode(output, type=prepare_type(result_type))
        last_line = errors.decode(errors="replace").strip().rpartition("\n")[2]  # A traceback ends with its cause.
        reason = last_line[:500]
    except TimeoutError:
        reason = f"reading it took more than {_READ_TIMEOUT_S:g} s"
    except DECODE_ERRORS as error:
        reason = str(error)
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    raise RetryError(reason or f"its reader exited with status {process.returncode}")
