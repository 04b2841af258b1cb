"""Format the traceback of a failed step for its dead letter."""

import os
import traceback
from pathlib import Path

from edgewater.errors import EdgewaterError

_CHARACTERS_MAX = 3900
_PACKAGE_FOLDERS = tuple(f"{Path(__file__).parents[2] / package}{os.sep}" for package in ("stream_jobs", "lake"))


def format_step_traceback(error: BaseException) -> str:
    """Return the end of the traceback, without the frames of Edgewater that lead to the step's function.

    Return "" if Edgewater rejected a result or a state, because no line of the function is at fault then.
    """
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_code.co_filename.startswith(_PACKAGE_FOLDERS):
        frames = frames.tb_next
    if frames is None and isinstance(error, EdgewaterError):
        return ""
    return "".join(traceback.format_exception(type(error), error, frames))[-_CHARACTERS_MAX:]
