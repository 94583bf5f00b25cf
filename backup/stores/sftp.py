"""Vault storage backend for SFTP servers, on the asyncssh connection that sshfs opens.

The host key is checked against `known_hosts`, and a file is renamed to its final name after the server has synced it.
On its own, sshfs would trust any server and would fall back to copying when a rename is refused.
"""

import asyncio
import stat
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from asyncssh import (
    HostKeyNotVerifiable,
    SFTPAttrs,
    SFTPClient,
    SFTPError,
    SFTPFailure,
    SFTPNoSuchFile,
    SFTPOpUnsupported,
)
from fsspec.asyn import sync  # type: ignore[import-untyped]

from rewinddb.backup.stores import deadlines
from rewinddb.backup.stores.store import DIRECTORY_MODE, FILE_MODE, StoreTraits, partial_name
from rewinddb.model.errors import BadSetting

DEFAULTS: Final[Mapping[str, Any]] = {
    "known_hosts": (),  # asyncssh's default: the file named in ~/.ssh/config, or else ~/.ssh/known_hosts
    "keepalive_interval": 5,  # seconds; the connection is closed after four intervals without a byte from the server
    "connect_timeout": 20,  # seconds, including the login
}
_CHECKS_PER_SILENCE: Final = 20


def connect(open_fs: Callable[[Mapping[str, Any]], Any], options: Mapping[str, Any]) -> SftpStore:
    """Connects with `open_fs`, which builds a file system from options. Raises BadSetting for an unknown host key."""
    try:
        return SftpStore(open_fs({**DEFAULTS, **options}), options.get("sftp_client_kwargs") or {})
    except HostKeyNotVerifiable as error:
        raise BadSetting(
            f"The SSH server is not trusted: {error.reason}.",
            "Verify its host key and add it to ~/.ssh/known_hosts of this OS user (ssh-keyscan prints it), or name a "
            "file in the vault's option `known_hosts`. The value null trusts any server.",
        ) from error


class SftpStore:
    """Stores objects through `fs`, a connected sshfs file system."""

    traits = StoreTraits()

    def __init__(self, fs: Any, client_options: Mapping[str, Any]) -> None:
        self._fs = fs
        self._sftp: SFTPClient = sync(fs.loop, lambda: fs.client.start_sftp_client(**client_options))

    def _do[T](self, work: Callable[[SFTPClient], Awaitable[T]], deadline_s: float | None = None) -> T:
        """Runs `work` on the connection's event loop and waits for the result. A timeout ends the connection."""

        async def run() -> T:
            try:
                return await deadlines.run_until_silence(work(self._sftp), self._until_silence(), deadline_s)
            except SFTPNoSuchFile as error:
                raise FileNotFoundError(error.reason) from error
            except TimeoutError:
                self._fs.client.abort()  # the other threads reconnect, instead of waiting behind that request
                raise

        return asyncio.run_coroutine_threadsafe(run(), self._fs.loop).result()

    async def _until_silence(self) -> float:
        """Returns once the oldest request of the session has been the same for `SILENCE_S`.

        Keepalives test only the SSH connection. A probe would wait behind the blocks of an upload on a slow link,
        whereas each of those blocks is a request.
        """
        oldest, checks = None, 0
        while checks < _CHECKS_PER_SILENCE:
            await asyncio.sleep(deadlines.SILENCE_S / _CHECKS_PER_SILENCE)
            before, oldest = oldest, next(iter(self._sftp._handler._requests), None)
            checks = checks + 1 if oldest == before else 1
        return deadlines.SILENCE_S

    def read(self, path: str) -> bytes:
        async def read(sftp: SFTPClient) -> bytes:
            async with sftp.open(path, "rb") as file:
                content: bytes = await file.read()
                return content

        return self._do(read)

    def size(self, path: str) -> int | None:
        try:
            return self._do(lambda sftp: sftp.stat(path)).size or 0
        except FileNotFoundError:
            return None

    def write(self, path: str, content: bytes, sync_directory: bool) -> None:
        self._do(lambda sftp: _write(sftp, path, content), deadlines.write_deadline_s(len(content)))

    def sync(self, directory: str) -> None:
        """Does nothing: SFTP cannot sync a directory, so durability depends on the server's file system."""

    def delete(self, *paths: str) -> None:
        [path] = paths
        with suppress(FileNotFoundError):
            self._do(lambda sftp: sftp.remove(path))

    def files(self, directory: str, after: str = "") -> list[tuple[str, int]]:
        return [(path, size) for path, size in self._do(lambda sftp: _files(sftp, directory)) if path > after]

    def directories(self, directory: str) -> list[str]:
        entries = self._do(lambda sftp: _entries(sftp, directory))
        return [name for name, attributes in entries if _is_directory(attributes)]

    def delete_empty(self, directory: str) -> None:
        for name in self.directories(directory):
            self.delete_empty(f"{directory}/{name}")
        with suppress(FileNotFoundError, SFTPFailure):  # servers report a non-empty directory as a generic failure
            self._do(lambda sftp: sftp.rmdir(directory))

    def has_location(self, root: str) -> bool:
        return self.size(root) is not None

    def mode(self, directory: str) -> int | None:
        permissions = self._do(lambda sftp: sftp.stat(directory)).permissions
        return None if permissions is None else permissions & 0o777


async def _write(sftp: SFTPClient, path: str, content: bytes) -> None:
    part = partial_name(path)
    try:
        try:
            await _write_synced(sftp, part, content)
        except SFTPNoSuchFile:
            await sftp.makedirs(path.rpartition("/")[0], SFTPAttrs(permissions=DIRECTORY_MODE), exist_ok=True)
            await _write_synced(sftp, part, content)
        try:
            await sftp.posix_rename(part, path)
        except SFTPOpUnsupported:
            await sftp.rename(part, path)
    except BaseException:
        with suppress(SFTPError, OSError):  # keep the original error; `Vault.sweep` removes leftovers
            await sftp.remove(part)
        raise


async def _write_synced(sftp: SFTPClient, path: str, content: bytes) -> None:
    async with sftp.open(path, "wb", SFTPAttrs(permissions=FILE_MODE)) as file:
        await file.write(content)
        with suppress(SFTPOpUnsupported):  # fsync is an OpenSSH extension
            await file.fsync()


async def _files(sftp: SFTPClient, directory: str) -> list[tuple[str, int]]:
    found: list[tuple[str, int]] = []
    for name, attributes in await _entries(sftp, directory):
        path = f"{directory}/{name}"
        if _is_directory(attributes):
            found += await _files(sftp, path)
        else:
            found.append((path, attributes.size or 0))
    return found


async def _entries(sftp: SFTPClient, directory: str) -> list[tuple[str, SFTPAttrs]]:
    """Lists a directory as (name, attributes), following symlinks. A missing directory counts as empty."""
    try:
        found = await sftp.readdir(directory)
    except SFTPNoSuchFile:
        return []
    entries = []
    for entry in found:
        name, attributes = str(entry.filename), entry.attrs
        if name.startswith(".") and not stat.S_ISREG(attributes.permissions or 0):
            continue  # hidden directories and links are another program's, and may be unreadable
        if attributes.permissions is None or stat.S_ISLNK(attributes.permissions):
            try:
                attributes = await sftp.stat(f"{directory}/{name}")
            except SFTPNoSuchFile as error:
                if attributes.permissions is None:
                    continue  # deleted since it was listed
                raise OSError(f"{directory}/{name} is a dangling symbolic link") from error
        entries.append((name, attributes))
    return entries


def _is_directory(attributes: SFTPAttrs) -> bool:
    return attributes.permissions is not None and stat.S_ISDIR(attributes.permissions)
