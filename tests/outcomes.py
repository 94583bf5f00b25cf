"""The field `outcome` of error responses, to be unpacked into an expected one."""

NOT_WRITTEN = {"outcome": {"written": False, "retryable": False}}
UNKNOWN = {"outcome": {"written": None, "retryable": False}}
