"""Vault storage backend for Azure Blob Storage. adlfs cannot list from a name on, so listings use Azure's client."""

import weakref
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final

from rewinddb.backup.stores import deadlines
from rewinddb.backup.stores.bucket import BucketStore, Listing, OpenFs, use_own_tls_context
from rewinddb.backup.stores.failures import http_answer, is_not_found
from rewinddb.backup.stores.fsspec_store import BoundedFileSystem
from rewinddb.backup.stores.store import ArchivedSize

MAX_SINGLE_PUT_BYTES: Final = 64 << 20  # a larger object takes a request for each block, and one to commit them
_DIRECTORY_FLAGS: Final = frozenset({"hdi_isfolder", "is_directory"})  # of a hierarchical namespace, and of adlfs


class AzureStore(BucketStore):
    """Stores objects through an adlfs file system."""

    _fs: BoundedFileSystem

    def __init__(self, fs: BoundedFileSystem) -> None:
        super().__init__(fs)
        weakref.finalize(self, _close_client, fs.wrapped).atexit = False

    @staticmethod
    def open_client(open_fs: OpenFs, options: Mapping[str, Any]) -> Any:
        use_own_tls_context()
        fs = open_fs({"connection_timeout": deadlines.SILENCE_S, "read_timeout": deadlines.SILENCE_S, **options})
        fs.service_client._config.retry_policy.total_retries = 0  # adlfs has no option for it
        fs.service_client._config.max_single_put_size = MAX_SINGLE_PUT_BYTES
        return fs

    def size(self, path: str) -> int | None:
        """adlfs's `info` has no time limit, and lists the container if the blob is missing."""
        container, _, name = path.partition("/")

        async def properties() -> Any:
            async with self._fs.wrapped.service_client.get_blob_client(container, name) as client:
                return await client.get_blob_properties(**self._fs.wrapped._timeout_kwargs)

        try:
            blob = self._fs.run(properties())
        except Exception as error:
            if not is_not_found(error):
                raise
            return None
        return None if _is_directory(blob) else int(blob.size)

    def _list_bucket(self, bucket: str, prefix: str, after: str = "", is_shallow: bool = False) -> Listing:
        found = Listing([], [])

        timeouts = self._fs.wrapped._timeout_kwargs

        async def fill() -> None:
            options = {"name_starts_with": prefix, "include": ["metadata"], **({"start_from": after} if after else {})}
            async with self._fs.wrapped.service_client.get_container_client(bucket) as container:
                async for blob in (container.walk_blobs if is_shallow else container.list_blobs)(**options, **timeouts):
                    if blob.name.endswith("/") or _is_directory(blob):
                        found.prefixes.append(blob.name)
                    else:
                        size = ArchivedSize if blob.blob_tier == "Archive" else int
                        found.objects.append((blob.name, size(blob.size)))

        try:
            self._fs.run(fill())
        except Exception as error:
            status, _ = http_answer(error)
            # An endpoint that does not know `start_from` either ignores it or refuses the request.
            if after and status == HTTPStatus.BAD_REQUEST:
                return self._list_bucket(bucket, prefix)
            if not is_not_found(error) or any(found):
                raise
        return found


def _close_client(fs: Any) -> None:
    """Runs adlfs's finalizers. They refer to their own object, so it would stay in memory until the process exits."""
    for finalizer in list(weakref.finalize._registry):  # type: ignore[attr-defined]
        if (pending := finalizer.peek()) is not None and pending[0] is fs:
            fs.loop.call_soon_threadsafe(deadlines.start_thread, finalizer)  # it waits for that loop


def _is_directory(blob: Any) -> bool:
    return any(key.lower() in _DIRECTORY_FLAGS and value == "true" for key, value in (blob.metadata or {}).items())
