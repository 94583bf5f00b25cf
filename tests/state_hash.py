"""Hashes for comparing the state of two servers."""

import hashlib

from rewinddb.storage.engine import scan
from rewinddb.storage.layout import CATALOG_HIGH, CATALOG_LOW
from rewinddb.storage.rows import HASH_MODULUS, Store, sum_of_digests


def table_hash(store: Store, table_id: int) -> str:
    """A hash of all rows of a table, in hex: equal rows, equal hash, whatever their history."""
    total = sum_of_digests(*zip(*store.scan(table_id), strict=True)) if store.count(table_id) else 0
    return f"{total % HASH_MODULUS:064x}"


def state_hash(store: Store) -> str:
    """A hash of the catalog and of all rows, in hex: equal on all replicas at one applied index."""
    digest = hashlib.blake2b(digest_size=32)
    for key, document in scan(store._reader, CATALOG_LOW, CATALOG_HIGH):
        digest.update(b"%d %b%d %b" % (len(key), key, len(document), document))
    for table_id in sorted(store.catalog.tables):
        digest.update(f"{table_id} {store.count(table_id)} {table_hash(store, table_id)}".encode())
    return digest.hexdigest()
