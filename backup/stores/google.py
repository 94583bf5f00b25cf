"""Vault storage backend for Google Cloud Storage.

Listings and uploads use the JSON API. gcsfs cannot list from a name on. Its multipart uploads end the content with a
bare line feed, so that a parser can take a final carriage return for a part of the boundary.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from http import HTTPStatus
from inspect import unwrap
from typing import Any
from urllib.parse import quote

from rewinddb.backup.stores import deadlines
from rewinddb.backup.stores.bucket import BucketStore, Listing, OpenFs, use_own_tls_context
from rewinddb.backup.stores.failures import local_files_required
from rewinddb.backup.stores.fsspec_store import BoundedFileSystem


class GoogleStore(BucketStore):
    """Stores objects through a gcsfs file system."""

    _fs: BoundedFileSystem

    @staticmethod
    def open_client(open_fs: OpenFs, options: Mapping[str, Any]) -> Any:
        from aiohttp import ClientTimeout

        timeout = ClientTimeout(sock_connect=deadlines.SILENCE_S, sock_read=deadlines.SILENCE_S)
        use_own_tls_context()
        fs = open_fs({"requests_timeout": timeout, **options})
        send = partial(unwrap(type(fs)._request), fs)  # its retries are a decorator, with a fixed count
        fs._request = partial(_request, send, fs.credentials.maybe_refresh)
        fs.credentials.maybe_refresh = lambda: None  # it would block the event loop, on which all deadlines count
        return fs

    def size(self, path: str) -> int | None:
        """gcsfs's `info` also lists the bucket, in case the path is a directory."""
        bucket, _, key = path.partition("/")
        try:
            return int(self._fs.run(self._fs.wrapped._call("GET", "b/{}/o/{}", bucket, key, json_out=True))["size"])
        except FileNotFoundError:
            return None

    def write(self, path: str, content: bytes, sync_directory: bool) -> None:
        if not content:  # it has no byte to lose, and not every server accepts a request without a body
            super().write(path, content, sync_directory)
            return
        client, (bucket, _, key) = self._fs.wrapped, path.partition("/")
        url = f"{client._location}/upload/storage/v1/b/{quote(bucket, safe='')}/o"
        headers = {"Content-Type": "application/octet-stream"}
        upload = client._call("POST", url, uploadType="media", name=key, headers=headers, data=content, json_out=True)
        stored = int(self._fs.run(upload, deadlines.write_deadline_s(len(content)))["size"])
        client.invalidate_cache()
        if stored != len(content):
            raise OSError(f"Google Cloud Storage stored {stored} of the {len(content)} bytes of {path}")

    def _list_bucket(self, bucket: str, prefix: str, after: str = "", is_shallow: bool = False) -> Listing:
        found = Listing([], [])
        query = {"prefix": prefix, "startOffset": after or None, "delimiter": "/" if is_shallow else None}
        while True:
            try:
                page: Any = self._fs.run(self._fs.wrapped._call("GET", "b/{}/o", bucket, json_out=True, **query))
            except FileNotFoundError:  # no such bucket
                if "pageToken" in query:
                    raise
                return found
            found.objects.extend((one["name"], int(one["size"])) for one in page.get("items", ()))
            found.prefixes.extend(page.get("prefixes", ()))
            if not page.get("nextPageToken"):
                return found
            query["pageToken"] = page["nextPageToken"]


async def _request(
    send: Callable[..., Awaitable[Any]], renew_token: Callable[[], None], *args: Any, **options: Any
) -> Any:
    """Renews the token if that is due, and sends one request."""
    from gcsfs.retry import HttpError  # type: ignore[import-untyped, import-not-found, unused-ignore]
    from requests.exceptions import ProxyError  # type: ignore[import-untyped, unused-ignore]

    renewal = asyncio.wrap_future(deadlines.start_thread(renew_token))
    with local_files_required():
        await deadlines.run_until_silence(renewal, asyncio.sleep(deadlines.SILENCE_S, deadlines.SILENCE_S))
    try:
        return await send(*args, **options)
    except ProxyError:  # gcsfs's form of this status, which would count as a lost connection
        raise HttpError({"code": HTTPStatus.BAD_GATEWAY, "message": "Bad Gateway"}) from None
