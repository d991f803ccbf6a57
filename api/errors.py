"""The errors that clients of the API get."""

from volume.errors import (
    DeadlineExceeded,
    InvalidRequest,
    LsnCollected,
    NotAllowed,
    PeerUnavailable,
    Protected,
    QuorumLost,
    VolumeBusy,
    VolumeError,
)


class ApiError(Exception):
    """An error response with an AWS error code. The message says what to do, and contains no secret."""

    def __init__(self, code: str, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.status = status


def invalid(message: str) -> ApiError:
    return ApiError("InvalidParameterValue", message)


def invalid_combination(message: str) -> ApiError:
    return ApiError("InvalidParameterCombination", message)


def invalid_cluster_state(message: str) -> ApiError:
    return ApiError("InvalidDBClusterStateFault", message)


def bad_request(message: str) -> ApiError:
    """Return the Data API's error for a request that it cannot run."""
    return ApiError("BadRequestException", message)


def database_error(message: str) -> ApiError:
    """Return the Data API's error for a failed statement or login."""
    return ApiError("DatabaseErrorException", message)


def from_control_error(error: VolumeError) -> ApiError:
    """Translate a control plane error for the client. AWS's clients retry after a status of 500 or more."""
    match error:
        case Protected():
            return invalid_combination(str(error))
        case InvalidRequest():
            return invalid(str(error))
        case NotAllowed():
            return ApiError("AccessDenied", str(error), 403)
        case LsnCollected():
            return ApiError(
                "InvalidRestoreFault", f"that time is before the earliest restorable time: {error}"
            )
        case PeerUnavailable() | DeadlineExceeded():
            return ApiError("ServiceUnavailable", f"the control plane is not responding: {error}", 503)
        case VolumeBusy() | QuorumLost():
            return ApiError("ServiceUnavailable", str(error), 503)
    return ApiError("InternalFailure", str(error), 500)
