"""An SFTP server on the local file system, in a thread with its own event loop."""

import asyncio
import threading
from collections.abc import AsyncIterator, Coroutine
from typing import Any

import asyncssh

USER, PASSWORD = "keeper", "hunter2"


async def never_listing(path: bytes) -> AsyncIterator[None]:
    await asyncio.Event().wait()
    yield


class SftpServer:
    """An SFTP server.

    `refuses` names the methods of `asyncssh.SFTPServer` that fail, and `ignores` those that never return. `calls`
    lists those that were called.
    """

    def __init__(self, port: int = 0, key: asyncssh.SSHKey | None = None, password: str = PASSWORD) -> None:
        self.key = key or asyncssh.generate_private_key("ssh-ed25519")
        self.password = password
        self.refuses: dict[str, Exception] = {}
        self.ignores: set[str] = set()
        self.calls: list[str] = []
        self._connections: list[Any] = []
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self._acceptor = self._do(self._listen(port))
        self.port = self._acceptor.sockets[0].getsockname()[1]

    def _do(self, work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(30)

    async def _listen(self, port: int) -> Any:
        server = self

        class Login(asyncssh.SSHServer):
            def connection_made(self, conn: Any) -> None:
                server._connections.append(conn)

            def begin_auth(self, username: str) -> bool:
                return True

            def password_auth_supported(self) -> bool:
                return True

            def validate_password(self, username: str, password: str) -> bool:
                return (username, password) == (USER, server.password)

        class Files(asyncssh.SFTPServer):
            def __getattribute__(self, name: str) -> Any:
                if name in server.refuses:
                    raise server.refuses[name]
                if name in server.ignores:
                    return never_listing if name == "scandir" else lambda *arguments: asyncio.Event().wait()
                if name in ("fsync", "posix_rename", "rename", "remove"):
                    server.calls.append(name)
                return super().__getattribute__(name)

        return await asyncssh.create_server(
            Login, "127.0.0.1", port, server_host_keys=[self.key], sftp_factory=Files, process_factory=None
        )

    def known_hosts(self) -> str:
        """Returns this server's line for a `known_hosts` file."""
        return f"[127.0.0.1]:{self.port} {self.key.export_public_key().decode()}"

    def url(self, folder: Any) -> str:
        return f"ssh://{USER}@127.0.0.1:{self.port}{folder}"

    def cut(self) -> None:
        """Drops all connections."""

        async def abort() -> None:
            while self._connections:
                self._connections.pop().abort()

        self._do(abort())

    def stop(self) -> None:
        async def close() -> None:
            self._acceptor.close()

        self.cut()
        self._do(close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)
