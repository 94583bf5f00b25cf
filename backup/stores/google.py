"""Vault storage backend for Google Cloud Storage. gcsfs cannot list from a name on, so listings use the JSON API."""

from __future__ import annotations

from typing import Any

from rewinddb.backup.stores.bucket import BucketStore, Listing
from rewinddb.backup.stores.fsspec_store import BoundedFileSystem


class GoogleStore(BucketStore):
    """Stores objects through a gcsfs file system."""

    _fs: BoundedFileSystem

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
