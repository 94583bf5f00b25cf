"""Opens the storage backend that a vault's URL names.

Every call creates a new connection. The instance that fsspec caches may be disconnected or hold outdated credentials.
"""

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from typing import Any, Final
from urllib.parse import urlsplit

from rewinddb.backup.stores.directory import DirectoryStore
from rewinddb.backup.stores.failures import local_files_required
from rewinddb.backup.stores.store import ObjectStore, StoreTraits
from rewinddb.model.errors import BadSetting

SSH_SCHEMES: Final = frozenset({"ssh", "sftp"})
S3_SCHEMES: Final = frozenset({"s3", "s3a"})
GOOGLE_SCHEMES: Final = frozenset({"gs", "gcs"})
AZURE_SCHEMES: Final = frozenset({"abfs", "abfss", "az"})
BUCKET_SCHEMES: Final = S3_SCHEMES | GOOGLE_SCHEMES | AZURE_SCHEMES
ATOMIC_PUTS: Final = BUCKET_SCHEMES | {"memory"}


def open_store(url: str, options: Mapping[str, Any]) -> tuple[ObjectStore, str]:
    """Returns the store and the vault's root path in it. Raises BadSetting or an error of the client library."""
    if _is_plain_directory(url):
        root = url.removeprefix("file://").rstrip("/")
        return DirectoryStore(root), root
    from concurrent.futures import wait

    from rewinddb.backup.stores import deadlines  # imports asyncio

    import_client(url)
    opening = deadlines.start_thread(partial(_open_with_fsspec, url, options))
    if not wait([opening], deadlines.CONNECT_TIMEOUT_S).done:
        raise TimeoutError(f"no connection within {deadlines.CONNECT_TIMEOUT_S:.0f} seconds")
    with local_files_required():
        return opening.result()


def import_client(url: str) -> None:
    """Imports the library that `open_store` needs, which takes up to a second of CPU time. Makes no request."""
    if not _is_plain_directory(url):
        from fsspec import get_filesystem_class  # type: ignore[import-untyped]

        # Otherwise gcsfs asks for a bucket's layout over gRPC, with its own retries and no deadline of ours.
        os.environ.setdefault("GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT", "false")
        with suppress(ImportError, ValueError):  # `open_store` reports them
            get_filesystem_class(urlsplit(url).scheme)


def _is_plain_directory(url: str) -> bool:
    """Whether the URL can be opened without fsspec, which takes longer to import than most jobs take to run."""
    return url.startswith("file:///") and "::" not in url


def _open_with_fsspec(url: str, options: Mapping[str, Any]) -> tuple[ObjectStore, str]:
    from fsspec.core import url_to_fs  # type: ignore[import-untyped]

    from rewinddb.backup.stores.azure import AzureStore  # these import asyncio
    from rewinddb.backup.stores.fsspec_store import BoundedFileSystem, FsspecStore
    from rewinddb.backup.stores.google import GoogleStore
    from rewinddb.backup.stores.s3 import BoundedS3, S3Store

    scheme = urlsplit(url).scheme
    opened: list[str] = []

    def open_fs(options: Mapping[str, Any]) -> Any:
        fs, root = url_to_fs(url, skip_instance_cache=True, **options)
        opened.append(root.rstrip("/"))
        return fs

    if scheme in SSH_SCHEMES:
        store = _open_sftp(open_fs, options)
        return store, opened[0]
    if scheme in BUCKET_SCHEMES:
        kind = S3Store if scheme in S3_SCHEMES else GoogleStore if scheme in GOOGLE_SCHEMES else AzureStore
        # Cached listings would show deleted objects and hide new ones.
        fs = kind.open_client(open_fs, {"use_listings_cache": False, **options})
        return kind((BoundedS3 if kind is S3Store else BoundedFileSystem)(fs, opened[0])), opened[0]
    fs = open_fs(options)
    protocols = {fs.protocol} if isinstance(fs.protocol, str) else set(fs.protocol)
    if protocols & {"file", "local"}:
        return DirectoryStore(opened[0]), opened[0]
    return FsspecStore(fs, bool(ATOMIC_PUTS & protocols), StoreTraits(is_local="memory" in protocols)), opened[0]


def _open_sftp(open_fs: Callable[[Mapping[str, Any]], Any], options: Mapping[str, Any]) -> ObjectStore:
    if find_spec("sshfs") is None:
        raise BadSetting("Vaults on SFTP servers need the package sshfs.", "Install it: pip install 'rewinddb[sftp]'.")
    from rewinddb.backup.stores.sftp import connect

    return connect(open_fs, options)
