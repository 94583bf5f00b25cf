"""In-memory vaults with hand-built base backups and segments, which pass every check until a test corrupts them."""

from concurrent.futures import Executor, Future, ThreadPoolExecutor
from copy import replace
from typing import Any

from fsspec.implementations.memory import MemoryFileSystem

from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.format.manifest import (
    ArchivedSegment,
    ImageBlock,
    ImageManifest,
    SliceName,
    TableImage,
    encode,
    encode_segment,
)
from rewinddb.backup.vaults.format.sealing import content_hash
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.log.effect import encode as batch
from rewinddb.model.log.packed_rows import encode_rows

CLUSTER = "c1"
FOLDERS = ("images", "log", "marks", "holds", "expired", "checks", "writers")


class OfflineVault(WritableVault):
    """A vault as a tool without a server opens it. Takes the arguments of `Vault`."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(Vault(*arguments, **options), OfflineTool())


def no_progress(*_: object) -> None:
    pass


def new_vault(**options: Any) -> WritableVault:
    """Returns a claimed vault. Other in-memory vaults are dropped, since every listing would scan them."""
    MemoryFileSystem.store.clear()
    vault = OfflineVault("memory://small", **options)
    vault.claim(CLUSTER, 1)
    return vault


def image_at(index: int, *selection: str, **fields: Any) -> ImageManifest:
    """Returns a manifest without tables. Each entry takes one second."""
    at_ms = index * 1000
    return replace(ImageManifest(f"i{index}", CLUSTER, index, 1, at_ms, at_ms, at_ms, "1", selection, (), ()), **fields)


def segment_name(first: int, last: int) -> SliceName:
    return SliceName(first, last, first * 1000, last * 1000)


def put_block(vault: WritableVault, name: str, *keys: bytes) -> ImageBlock:
    content = encode_rows(list(keys), [b"{}"] * len(keys))
    sha256, size = vault.put(name, content)
    return ImageBlock(name, len(keys), 2 * len(keys), size, sha256, content_hash(content))


def put_image(vault: WritableVault, index: int, *selection: str, **fields: Any) -> ImageManifest:
    """Stores a base backup of one table with two blocks."""
    image = image_at(index, *selection, **fields)
    blocks = tuple(put_block(vault, f"images/{image.image}/t/{at}", b"%d" % at) for at in range(2))
    image = replace(image, tables=(TableImage(1, "t", "shop", "orders", 2, 4, "", blocks),))
    vault.put(f"images/{image.image}/manifest", encode(image))
    return image


def put_segment(vault: WritableVault, first: int, last: int) -> SliceName:
    entries = [(index, 1, 0, batch([], index * 1000)) for index in range(first, last + 1)]
    _, size = vault.put(segment_name(first, last).name, encode_segment(ArchivedSegment(CLUSTER, entries)))
    return replace(segment_name(first, last), stored_bytes=size)


def replace_stored(vault: WritableVault, name: str, stored: bytes) -> None:
    """Overwrites an object with any bytes, as another program could."""
    vault._connection.run(lambda store: store.write(vault._path(name), stored, sync_directory=True))


def corrupt_object(vault: WritableVault, name: str) -> None:
    """Flips one bit of an object."""
    stored = vault.get_stored(name)
    replace_stored(vault, name, stored[:-1] + bytes((stored[-1] ^ 1,)))


def objects(vault: Vault) -> dict[str, bytes]:
    """Returns all stored objects except the label."""
    return {name: vault.get_stored(name) for folder in FOLDERS for name, _ in vault.names(folder)}


class InlineExecutor(Executor):
    """Runs each call at once, in the caller's thread."""

    def submit(self, call: Any, /, *arguments: Any) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future.set_result(call(*arguments))
        except Exception as error:
            future.set_exception(error)
        return future


class ThreadPool(ThreadPoolExecutor):
    """Replaces a process pool, which is slow to start. `begun_with` holds the initializer's arguments."""

    def __init__(self, count: int, context: object, begin: Any, begun_with: tuple[Any, ...]) -> None:
        super().__init__(count, "helping", begin, begun_with)
        self.begun_with = begun_with


def flip_last_byte(path) -> None:
    """Damages a file. A fixed value might be there already, since an encrypted file ends with a random byte."""
    content = path.read_bytes()
    path.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
