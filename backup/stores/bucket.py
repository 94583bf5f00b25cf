"""What S3, Google Cloud and Azure share: atomic writes, directories that are name prefixes, and billed requests."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from rewinddb.backup.stores.fsspec_store import FsspecStore
from rewinddb.backup.stores.store import StoreTraits
from rewinddb.operating_system.tls_client import client_context

OpenFs = Callable[[Mapping[str, Any]], Any]


def use_own_tls_context() -> None:
    """Gives aiohttp, which the clients of Google Cloud and Azure use, the rules of `client_context`."""
    from aiohttp import connector

    connector._SSL_CONTEXT_VERIFIED = client_context(None)


class Listing(NamedTuple):
    """The (key, size) of objects, and the prefixes of subdirectories."""

    objects: list[tuple[str, int]]
    prefixes: list[str]


class BucketStore(FsspecStore, ABC):
    """Paths are "bucket/key". A listing takes one request for each page."""

    def __init__(self, fs: Any, max_deletes: int = 1) -> None:
        super().__init__(
            fs, is_atomic=True, traits=StoreTraits(lists_ranges=True, has_leftovers=False, max_deletes=max_deletes)
        )

    @staticmethod
    @abstractmethod
    def open_client(open_fs: OpenFs, options: Mapping[str, Any]) -> Any:
        """Opens a file system that gives up after `deadlines.SILENCE_S`, and makes one attempt at each request.

        Its own retries would hide the store's answer from `Vault`, and could repeat a write after the lease has ended.
        """

    def files(self, directory: str, after: str = "") -> list[tuple[str, int]]:
        bucket, _, prefix = f"{directory}/".partition("/")
        after = after.partition("/")[2]
        listing = self._list_bucket(bucket, prefix, after)
        return [(f"{bucket}/{key}", size) for key, size in listing.objects if key > after]

    def directories(self, directory: str) -> list[str]:
        bucket, _, prefix = f"{directory}/".partition("/")
        listing = self._list_bucket(bucket, prefix, is_shallow=True)
        return sorted({one.removeprefix(prefix).rstrip("/") for one in listing.prefixes} - {""})

    @abstractmethod
    def _list_bucket(self, bucket: str, prefix: str, after: str = "", is_shallow: bool = False) -> Listing:
        """Lists the keys with a prefix, and may omit those up to `after`. A missing bucket counts as empty.

        With `is_shallow`, the keys in a subdirectory are replaced by its prefix.
        """
