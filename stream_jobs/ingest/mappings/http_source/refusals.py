"""The error with which a request is refused before any of its rows is queued."""

from edgewater.errors import RejectError


class RefusedRequestError(RejectError):
    """The request gets this HTTP status. The message goes to the client and to the service's status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
