"""The settings of the section `[status]`."""

from dataclasses import dataclass

from edgewater.settings.loading import setting


@dataclass(frozen=True, kw_only=True)
class StatusSettings:
    """How services on separate machines see each other. `edgewater up` with its own log uses only status files."""

    share: bool = setting(
        True, help="publish this service's status to the log topic edgewater.status, and read that of the others there"
    )
