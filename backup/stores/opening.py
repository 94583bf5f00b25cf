"""Opens the store that a vault's URL names.

One rule: every opening makes a new connection. fsspec would return the one it has, even if it is lost, with the
credentials of that time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from importlib.util import find_spec
from typing import Any, Final
from urllib.parse import urlsplit

from rewinddb.backup.stores.folder import FolderStore
from rewinddb.backup.stores.fsspec_store import BoundedFileSystem, FsspecStore
from rewinddb.backup.stores.store import Store
from rewinddb.model.errors import BadSetting

CACHED_LISTINGS: Final = frozenset({"s3", "s3a", "gs", "gcs", "abfs", "az"})
# Stores in which an object is there whole or not at all.
ATOMIC_PUTS: Final = CACHED_LISTINGS | {"memory"}
SSH: Final = frozenset({"ssh", "sftp"})
S3: Final = frozenset({"s3", "s3a"})
S3_ATTEMPTS: Final = 2
"""Of 20 s at most while nothing moves. A write has to end before another server may take over (`fence.STILL_S`). Who
writes tries again after a look at whose turn it is."""


def open_store(url: str, options: Mapping[str, Any]) -> tuple[Store, str]:
    """The store, and the path in it that the URL means. Raises BadSetting, or what the place's client raises."""
    from fsspec.core import url_to_fs  # type: ignore[import-untyped]  # takes 50 ms: not where no vault is opened

    kind = urlsplit(url).scheme
    opened: list[str] = []

    def open_fs(options: Mapping[str, Any]) -> Any:
        fs, root = url_to_fs(url, skip_instance_cache=True, **options)
        opened.append(root.rstrip("/"))
        return fs

    if kind in SSH:
        store = _over_ssh(open_fs, options)
        return store, opened[0]
    # What these stores' clients keep of listings would show objects that are gone, and hide new ones.
    fresh = {"use_listings_cache": False} if kind in CACHED_LISTINGS else {}
    fs = open_fs({**fresh, **(_bounded(options) if kind in S3 else options)})
    if kind in S3:
        fs.retries = S3_ATTEMPTS
    protocols = {fs.protocol} if isinstance(fs.protocol, str) else set(fs.protocol)
    if protocols & {"file", "local"}:
        return FolderStore(opened[0]), opened[0]
    if kind in CACHED_LISTINGS - S3:
        fs = BoundedFileSystem(fs, opened[0])
    return FsspecStore(fs, bool(ATOMIC_PUTS & protocols)), opened[0]


def _bounded(options: Mapping[str, Any]) -> dict[str, Any]:
    """The options of an S3 client that leaves new attempts to others, unless they say otherwise."""
    return {**options, "config_kwargs": {"retries": {"total_max_attempts": 1}, **options.get("config_kwargs", {})}}


def _over_ssh(open_fs: Callable[[Mapping[str, Any]], Any], options: Mapping[str, Any]) -> Store:
    if find_spec("sshfs") is None:
        raise BadSetting("Vaults on SFTP servers need the package sshfs.", "Install it: pip install 'rewinddb[sftp]'.")
    from rewinddb.backup.stores.sftp import connect

    return connect(open_fs, options)
