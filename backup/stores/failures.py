"""Classifies the errors of the stores' client libraries, which are optional and therefore not imported."""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum, auto
from http import HTTPStatus
from typing import Final

_BUSY_STATUSES: Final = frozenset({408, 429, 500, 502, 503, 504})
_BUSY_CODES: Final = frozenset(
    {
        *("SlowDown", "RequestTimeout", "OperationAborted", "PriorRequestNotComplete", "RequestLimitExceeded"),
        *("BandwidthLimitExceeded", "LimitExceededException", "TooManyRequestsException"),
        *("ProvisionedThroughputExceededException", "TransactionInProgressException"),
    }
)
_ARCHIVED_CODES: Final = frozenset({"InvalidObjectState", "BlobArchived"})
_OAUTH_REFUSALS: Final = ("invalid_", "unauthorized_client", "unsupported_", "access_denied")  # of RFC 6749
_REFUSAL_TYPES: Final = frozenset({"PermissionError", "SFTPPermissionDenied", "SFTPOpUnsupported", "SFTPFailure"})
_DISCONNECTION_TYPES: Final = frozenset(
    {
        "ConnectionError",  # Python's and botocore's
        *("ConnectionClosedError", "ResponseStreamingError", "IncompleteReadError"),  # botocore
        *("ClientConnectionError", "ClientPayloadError"),  # aiohttp
        *("ServiceRequestError", "ServiceResponseError"),  # Azure
        *("ConnectionLost", "ChannelOpenError", "SFTPConnectionLost", "SFTPNoConnection"),  # asyncssh
    }
)


class Failure(Enum):
    BUSY = auto()  # the store asks for a later attempt
    DISCONNECTED = auto()
    TIMED_OUT = auto()  # the request has had its time already
    REFUSED = auto()  # the store has answered that it does not allow the request
    ARCHIVED = auto()  # the object's storage class needs a restore request
    OTHER = auto()


def classify(error: BaseException | None) -> Failure:
    """Judges an error by its innermost known cause, which has the store's own answer."""
    if error is None:
        return Failure.OTHER
    if (inner := classify(error.__cause__)) is not Failure.OTHER:
        return inner
    (status, code), types = http_answer(error), {kind.__name__ for kind in type(error).__mro__}
    if code in _ARCHIVED_CODES:
        return Failure.ARCHIVED
    if status in _BUSY_STATUSES or code in _BUSY_CODES or "Throttl" in code:
        return Failure.BUSY
    if "RefreshError" in types and getattr(error, "retryable", False):  # gcsfs passes it on as status 401
        return Failure.BUSY
    if "OAuthError" in types:  # Google's federated logins give only the text of the answer
        return Failure.REFUSED if any(one in str(error) for one in _OAUTH_REFUSALS) else Failure.BUSY
    is_client_error = HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR
    if is_client_error or types & _REFUSAL_TYPES or str(error).startswith("Forbidden"):  # gcsfs has only that text
        return Failure.REFUSED
    if any("Timeout" in name for name in types):
        return Failure.TIMED_OUT
    return Failure.DISCONNECTED if types & _DISCONNECTION_TYPES else Failure.OTHER


def is_not_found(error: BaseException | None) -> bool:
    """Whether this is the store's own answer that an object or bucket does not exist, and not a token service's."""
    is_login = "Authentication" in type(error).__name__ or getattr(error, "operation_name", "").startswith("AssumeRole")
    return http_answer(error)[0] == HTTPStatus.NOT_FOUND and not is_login


def missing_local_file(error: FileNotFoundError) -> OSError:
    """Returns an error that cannot be taken for a missing object."""
    return OSError(f"the client cannot get its credentials or settings: {error}")


@contextmanager
def local_files_required() -> Iterator[None]:
    """For a block that asks for no object, where only a key or token file can be missing."""
    try:
        yield
    except FileNotFoundError as error:
        raise missing_local_file(error) from error


def read_only_hint(error: BaseException) -> str:
    """Returns the usual cure if a directory is read-only, or ""."""
    if isinstance(error, OSError) and error.errno == errno.EROFS:
        return "Under systemd, add the directory to the unit's ReadWritePaths. In a container, mount a volume there."
    return ""


def http_answer(error: BaseException | None) -> tuple[int, str]:
    """Returns the HTTP status and the store's error code, or 0 and "" for what an error does not carry."""
    if isinstance(response := getattr(error, "response", None), dict):
        return response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0), response.get("Error", {}).get("Code", "")
    status, code = getattr(error, "status_code", None) or getattr(error, "code", 0), getattr(error, "error_code", "")
    return status if isinstance(status, int) else 0, str(getattr(code, "value", code) or "")
