"""Vault storage backend for Google Cloud Storage.

Listings and uploads use the JSON API. gcsfs cannot list from a name on. Its multipart uploads end the content with a
bare line feed, so that a parser can take a final carriage return for a part of the boundary.
"""

from collections.abc import Mapping
from functools import partial
from inspect import unwrap
from typing import Any
from urllib.parse import quote

from rewinddb.backup.stores import deadlines
from rewinddb.backup.stores.bucket import BucketStore, Listing, OpenFs
from rewinddb.backup.stores.fsspec_store import BoundedFileSystem


class GoogleStore(BucketStore):
    """Stores objects through a gcsfs file system."""

    _fs: BoundedFileSystem

    @staticmethod
    def open_client(open_fs: OpenFs, options: Mapping[str, Any]) -> Any:
        from aiohttp import ClientTimeout

        timeout = ClientTimeout(sock_connect=deadlines.SILENCE_S, sock_read=deadlines.SILENCE_S)
        fs = open_fs({"requests_timeout": timeout, **options})
        fs._request = partial(unwrap(type(fs)._request), fs)  # its retries are a decorator, with a fixed count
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
