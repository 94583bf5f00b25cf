"""An S3 bucket in memory, which stands in for s3fs and counts requests and bytes."""

from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Callable
from typing import Any

PAGE_KEYS = 1000
BUCKET = "bucket"


class SimulatedS3:
    """Has the methods that `S3Store` calls.

    Attributes:
        counts: of requests by method, and of "sent" and "fetched" bytes and "listed" names.
        on_request: called with the method and the key before each request.
        written: the keys of all PUT requests, for the owner to consume.
        refuses: says, given the method and the key, whether the credentials lack the permission.
    """

    def __init__(self, on_request: Callable[[str, str], object] = lambda method, key: None) -> None:
        self.on_request = on_request
        self.refuses: Callable[[str, str], bool] = lambda method, key: False
        self.kwargs: dict[str, Any] = {}
        self.counts: Counter[str] = Counter()
        self.sizes: dict[str, int] = {}
        self.contents: dict[str, bytes] = {}  # lacks those that nobody may read any more
        self.written: list[str] = []
        self._keys: list[str] = []

    @property
    def requests(self) -> int:
        return sum(self.counts[method] for method in ("GET", "HEAD", "PUT", "LIST", "DELETE"))

    def add(self, key: str, size: int) -> None:
        """Adds an object without content or a request."""
        if key not in self.sizes:
            insort(self._keys, key)
        self.sizes[key] = size

    def remove(self, key: str) -> None:
        if self.sizes.pop(key, None) is not None:
            self.contents.pop(key, None)
            del self._keys[bisect_left(self._keys, key)]

    def cat_file(self, path: str) -> bytes:
        key = self._request("GET", path.partition("/")[2])
        self._check_exists(key)
        self.counts["fetched"] += self.sizes[key]
        return self.contents[key]

    def pipe_file(self, path: str, content: bytes) -> None:
        key = self._request("PUT", path.partition("/")[2])
        self.counts["sent"] += len(content)
        self.add(key, len(content))
        self.contents[key] = content
        self.written.append(key)

    def rm_file(self, path: str) -> None:
        self.remove(self._request("DELETE", path.partition("/")[2]))

    def find(self) -> None:
        raise NotImplementedError

    def call_s3(self, method: str, *defaults: Any, **arguments: Any) -> dict[str, Any]:
        if method == "head_object":
            self._check_exists(self._request("HEAD", arguments["Key"]))
            return {"ContentLength": self.sizes[arguments["Key"]]}
        if method == "delete_objects":
            keys = [one["Key"] for one in arguments["Delete"]["Objects"]]
            self._request("DELETE", keys[0])
            for key in keys:
                self.remove(key)
            return {}
        assert method == "list_objects_v2", method
        prefix = self._request("LIST", arguments["Prefix"])
        after = arguments.get("ContinuationToken") or arguments.get("StartAfter") or prefix
        start, end = bisect_right(self._keys, after), bisect_left(self._keys, prefix + "\x7f")
        if "Delimiter" in arguments:
            below = (key.removeprefix(prefix).partition("/") for key in self._keys[start:end])
            names = sorted({prefix + name + slash for name, slash, _ in below if slash})
            return {"CommonPrefixes": [{"Prefix": name} for name in names]}
        page = self._keys[start : min(end, start + PAGE_KEYS)]
        self.counts["listed"] += len(page)
        return {
            "Contents": [{"Key": key, "Size": self.sizes[key]} for key in page],
            "IsTruncated": start + PAGE_KEYS < end,
            "NextContinuationToken": page[-1] if page else "",
        }

    def _request(self, method: str, key: str) -> str:
        self.on_request(method, key)
        self.counts[method] += 1
        if self.refuses(method, key):
            raise PermissionError("Access Denied")
        return key

    def _check_exists(self, key: str) -> None:
        if key not in self.sizes:
            raise FileNotFoundError(key)
