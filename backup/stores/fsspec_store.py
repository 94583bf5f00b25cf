"""Vault storage backend for any fsspec file system.

Uses only the fsspec functions that raise when the store is unreachable: `info`, `ls`, and `find` where the file system
implements it natively.
"""

import asyncio
from collections.abc import Awaitable, Iterator
from contextlib import suppress
from typing import Any, Final

from rewinddb.backup.stores.deadlines import run_with_probe, write_deadline_s
from rewinddb.backup.stores.failures import Failure, classify
from rewinddb.backup.stores.store import LABEL, StoreTraits, partial_name

REMOTE: Final = StoreTraits()


class BoundedFileSystem:
    """Adds timeouts (see `deadlines`) to the calls of `FsspecStore` on an async file system with atomic writes."""

    def __init__(self, fs: Any, root: str) -> None:
        self.wrapped = fs
        self._probed = f"{root}/{LABEL}"

    def cat_file(self, path: str) -> Any:
        return self.run(self.wrapped._cat_file(path))

    def pipe_file(self, path: str, content: bytes) -> None:
        try:
            self.run(self.wrapped._pipe_file(path, content), write_deadline_s(len(content)))
        except FileExistsError as error:  # adlfs gives only the path for status 409, as under a retention policy
            raise PermissionError(str(error.__context__ or error).partition("\n")[0]) from error

    def rm_file(self, path: str) -> None:
        self.run(self.wrapped._rm_file(path), write_deadline_s(0))

    def ls(self, path: str, detail: bool) -> Any:
        return self.run(self.wrapped._ls(path, detail=detail))

    def run(self, request: Awaitable[Any], deadline_s: float | None = None) -> Any:
        bounded = run_with_probe(request, lambda: self.wrapped._info(self._probed), deadline_s)
        return asyncio.run_coroutine_threadsafe(bounded, self.wrapped.loop).result()


class FsspecStore:
    """Stores objects in the fsspec file system `fs`. With `is_atomic`, its writes are atomic and need no rename."""

    def __init__(self, fs: Any, is_atomic: bool, traits: StoreTraits = REMOTE) -> None:
        self.traits = traits
        self._fs = fs
        self._is_atomic = is_atomic
        self._has_find = not isinstance(fs, BoundedFileSystem) and _has_native_find(fs)

    def read(self, path: str) -> bytes:
        content: bytes = self._fs.cat_file(path)
        return content

    def size(self, path: str) -> int | None:
        try:
            found = self._fs.info(path)
        except FileNotFoundError:
            return None
        return None if found["type"] == "directory" else int(found["size"] or 0)

    def write(self, path: str, content: bytes, sync_directory: bool) -> None:
        if self._is_atomic:
            self._fs.pipe_file(path, content)
            return
        self._fs.makedirs(path.rpartition("/")[0], exist_ok=True)
        part = partial_name(path)
        try:
            self._fs.pipe_file(part, content)
            self._fs.mv(part, path)
        except Exception:
            with suppress(Exception):  # keep the original error; `Vault.sweep` removes leftovers
                self._fs.rm_file(part)
            raise

    def sync(self, directory: str) -> None:
        """Does nothing: these stores acknowledge a write once it is durable."""

    def delete(self, *paths: str) -> None:
        for path in paths:
            try:
                self._fs.rm_file(path)
            except FileNotFoundError:
                continue
            except Exception as error:
                if classify(error) in (Failure.BUSY, Failure.TIMED_OUT):
                    raise
                if self.size(path) is not None:  # some file systems report a missing object with another error
                    raise

    def files(self, directory: str, after: str = "") -> list[tuple[str, int]]:
        self._fs.invalidate_cache()
        return [(path, size) for path, size in self._walk(directory) if not after or path > after]

    def _walk(self, directory: str) -> Iterator[tuple[str, int]]:
        if self._has_find:
            with suppress(FileNotFoundError):
                for path, detail in self._fs.find(directory, detail=True).items():
                    yield path, int(detail.get("size") or 0)
            return
        for detail in self._list(directory):
            path = str(detail["name"]).rstrip("/")
            if path == directory:
                continue
            if detail["type"] == "directory":
                yield from self._walk(path)
            else:
                yield path, int(detail.get("size") or 0)

    def _list(self, directory: str) -> list[Any]:
        try:
            return list(self._fs.ls(directory, detail=True))
        except FileNotFoundError:
            return []

    def directories(self, directory: str) -> list[str]:
        """Returns nothing: empty directories are left alone."""
        return []

    def delete_empty(self, directory: str) -> None:
        """Does nothing: these stores have no empty directories."""

    def has_location(self, root: str) -> bool:
        try:
            self._fs.ls(root.partition("/")[0] if isinstance(self._fs, BoundedFileSystem) else root, detail=True)
        except FileNotFoundError:
            return False
        return True

    def mode(self, directory: str) -> int | None:
        return None


def _has_native_find(fs: Any) -> bool:
    """Whether the file system overrides `find`. The default implementation skips directories that fail to list."""
    from fsspec import AbstractFileSystem  # type: ignore[import-untyped]
    from fsspec.asyn import AsyncFileSystem  # type: ignore[import-untyped]

    kind = type(fs)
    if isinstance(fs, AsyncFileSystem):
        return kind._find is not AsyncFileSystem._find
    return kind.find is not AbstractFileSystem.find
