"""Vault storage backend for S3, where every request is billed: each operation is one request.

On its own, s3fs sends a HEAD before each GET, and a LIST after each HEAD that finds nothing.
"""

from collections.abc import Awaitable, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from typing import Any, Final

from rewinddb.backup.stores import deadlines
from rewinddb.backup.stores.bucket import BucketStore, Listing, OpenFs
from rewinddb.backup.stores.failures import Failure, classify, http_answer, is_not_found, missing_local_file
from rewinddb.backup.stores.fsspec_store import BoundedFileSystem
from rewinddb.backup.stores.store import ArchivedSize

MAX_DELETES: Final = 1000  # S3's limit for one DeleteObjects request
ARCHIVE_CLASSES: Final = frozenset({"GLACIER", "DEEP_ARCHIVE"})
MIN_TIERING_AGE: Final = timedelta(days=90)  # before Intelligent-Tiering may archive an object
MAX_CONNECTIONS: Final = 100  # so that a probe does not wait behind the transfers
CHECKSUM_OPTION: Final = "request_checksum_calculation"
CHECKSUM_HINT: Final = (
    "Some S3-compatible stores refuse the checksums that the client adds to uploads. To omit them, add "
    f'{{"config_kwargs": {{"{CHECKSUM_OPTION}": "when_required"}}}} to the vault\'s options'
)


class BoundedS3(BoundedFileSystem):
    """Adds the calls that only `S3Store` makes."""

    def __init__(self, fs: Any, root: str) -> None:
        super().__init__(fs, root)
        self.kwargs, self.config_kwargs = fs.kwargs, fs.config_kwargs

    def run(self, request: Awaitable[Any], deadline_s: float | None = None) -> Any:
        try:
            return super().run(request, deadline_s)
        except FileNotFoundError as error:  # botocore raises it for a missing token file too
            if is_not_found(error.__cause__):
                raise
            raise missing_local_file(error) from error

    def call_s3(self, method: str, *defaults: Any, **arguments: Any) -> Any:
        deadline_s = deadlines.write_deadline_s(0) if method == "delete_objects" else None
        return self.run(self.wrapped._call_s3(method, *defaults, **arguments), deadline_s)


class S3Store(BucketStore):
    """Stores objects through `fs`, a `BoundedS3`."""

    def __init__(self, fs: Any) -> None:
        super().__init__(fs, MAX_DELETES)

    @staticmethod
    def open_client(open_fs: OpenFs, options: Mapping[str, Any]) -> Any:
        config = {"retries": {"total_max_attempts": 1}, "max_pool_connections": MAX_CONNECTIONS}
        fs = open_fs({**options, "config_kwargs": {**config, **options.get("config_kwargs", {})}})
        fs.retries, fs.connect_timeout, fs.read_timeout = 1, deadlines.SILENCE_S, deadlines.SILENCE_S
        fs.max_concurrency = 1  # otherwise a read first requests the object's size
        return fs

    def size(self, path: str) -> int | None:
        bucket, _, key = path.partition("/")
        return int(found["ContentLength"]) if (found := self._head(bucket, key)) else None

    def _head(self, bucket: str, key: str) -> Mapping[str, Any]:
        try:
            return dict(self._fs.call_s3("head_object", self._fs.kwargs, Bucket=bucket, Key=key))
        except FileNotFoundError:
            return {}

    def _is_archived(self, bucket: str, listed: Mapping[str, Any]) -> bool:
        """A listing does not show the archive tiers of Intelligent-Tiering."""
        if listed.get("StorageClass") != "INTELLIGENT_TIERING":
            return listed.get("StorageClass") in ARCHIVE_CLASSES
        is_old = datetime.now(UTC) - listed["LastModified"] >= MIN_TIERING_AGE
        return is_old and "ArchiveStatus" in self._head(bucket, listed["Key"])

    def write(self, path: str, content: bytes, sync_directory: bool) -> None:
        try:
            super().write(path, content, sync_directory)
        except OSError as error:
            if _may_refuse_checksum(error) and CHECKSUM_OPTION not in self._fs.config_kwargs:
                raise OSError(f"{str(error).rstrip('.')}. {CHECKSUM_HINT}") from error
            raise

    def delete(self, *paths: str) -> None:
        for path in paths if len(paths) == 1 else self._delete_batch(paths):
            with suppress(FileNotFoundError):
                self._fs.rm_file(path)

    def _delete_batch(self, paths: tuple[str, ...]) -> tuple[str, ...]:
        """Returns the paths that must be deleted singly, which also raises the reason if one cannot be deleted."""
        bucket = paths[0].partition("/")[0]
        objects = [{"Key": path.partition("/")[2]} for path in paths]
        try:
            response = self._fs.call_s3("delete_objects", Bucket=bucket, Delete={"Objects": objects, "Quiet": True})
        except OSError as error:
            if not _may_be_unsupported(error):
                raise
            return paths  # some compatible stores lack this request
        return paths if response.get("Errors") else ()

    def has_location(self, root: str) -> bool:
        bucket, _, prefix = f"{root}/".partition("/")
        try:  # HeadBucket would need a permission on the whole bucket
            self._fs.call_s3("list_objects_v2", Bucket=bucket, Prefix=prefix, MaxKeys=1)
        except FileNotFoundError:
            return False
        return True

    def _list_bucket(self, bucket: str, prefix: str, after: str = "", is_shallow: bool = False) -> Listing:
        query = {"Bucket": bucket, "Prefix": prefix, **({"Delimiter": "/"} if is_shallow else {})}
        if after:
            try:
                return self._list_pages(query, {"StartAfter": after})
            except OSError as error:  # some compatible stores refuse StartAfter
                if not _may_be_unsupported(error):
                    raise
        return self._list_pages(query, {})

    def _list_pages(self, query: dict[str, str], position: dict[str, str]) -> Listing:
        found = Listing([], [])
        while True:
            try:
                page = self._fs.call_s3("list_objects_v2", **query, **position)
            except FileNotFoundError:  # no such bucket
                if any(found):
                    raise
                return found
            for one in page.get("Contents", ()):
                size = ArchivedSize if self._is_archived(query["Bucket"], one) else int
                found.objects.append((one["Key"], size(one["Size"])))
            found.prefixes.extend(one["Prefix"] for one in page.get("CommonPrefixes", ()))
            if not page.get("IsTruncated"):
                return found
            position = {"ContinuationToken": page["NextContinuationToken"]}


def _may_be_unsupported(error: OSError) -> bool:
    """Whether a simpler request may succeed. After a timeout or throttling, it would only be a hidden retry."""
    return (
        classify(error) not in (Failure.BUSY, Failure.TIMED_OUT) or http_answer(error.__cause__)[1] == "InternalError"
    )


def _may_refuse_checksum(error: OSError) -> bool:
    """Stores report the unknown headers or encoding with many codes, most of which do not mention checksums."""
    status, code = http_answer(error.__cause__)
    is_malformed = status in (HTTPStatus.BAD_REQUEST, HTTPStatus.LENGTH_REQUIRED, HTTPStatus.NOT_IMPLEMENTED)
    return (
        is_malformed and "Token" not in code and classify(error) is not Failure.BUSY
    ) or code == "SignatureDoesNotMatch"
