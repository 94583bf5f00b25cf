"""Searches data directories and vaults for bytes, after undoing every encoding that could hide them."""

import os
from compression import zstd
from contextlib import nullcontext, suppress
from functools import lru_cache
from pathlib import Path

from rewinddb.backup.stores.store import PARTIAL_MARKER
from rewinddb.backup.vaults.format.sealing import MAGIC, Keyring, unseal
from rewinddb.model.errors import UnfitArchive

ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
LZ4_BLOCK = b"\x04"  # the first byte of a block's trailer in a RocksDB table file
TRAILER_BYTES = 5


def files_with(secrets, *directories, keyring=None):
    """Returns the files that hold any of the secrets, as text or in hex."""
    needles = [form for secret in secrets for text in [secret.encode()] for form in (text, text.hex().encode())]
    needles += [needle.upper() for needle in needles]
    found = []
    for directory in directories:
        for parent, _, names in os.walk(directory):  # noqa: TID251
            for path in (Path(parent, name) for name in names):
                with suppress(FileNotFoundError):  # the server is running
                    texts = (text.rstrip(b"\0") for text in _decodings(path, directory, keyring))  # preallocated space
                    if any(needle in text for text in texts for needle in needles):
                        found.append(f"{directory.name}/{path.relative_to(directory)}")
    return sorted(found)


def _decodings(path, root, keyring):
    if not path.is_file():
        return
    raw = path.read_bytes()
    yield from _with_frames(raw)
    if raw.startswith(MAGIC):
        name, is_partial, _ = str(path.relative_to(root)).partition(PARTIAL_MARKER)
        with suppress(UnfitArchive) if is_partial else nullcontext():  # it may be half written
            yield from _with_frames(unseal(name, raw, keyring or Keyring()))
    elif path.suffix == ".sst":
        yield from _lz4_blocks(raw)


def _with_frames(text):
    """Yields the text, and the content of each Zstandard frame in it, such as the packed rows of a log entry."""
    yield text
    at = text.find(ZSTD_MAGIC)
    while at >= 0:
        with suppress(zstd.ZstdError):
            yield from _with_frames(zstd.ZstdDecompressor().decompress(text[at:]))
        at = text.find(ZSTD_MAGIC, at + 1)


@lru_cache(maxsize=64)
def _lz4_blocks(table):
    """Returns the LZ4 blocks of a small RocksDB table file, which are found by trying every offset."""
    at, blocks = 0, []
    while at < len(table):
        try:
            block, end = _lz4_block(table, at)
        except IndexError, ValueError:
            at += 1
        else:
            blocks.append(block)
            at = end + TRAILER_BYTES
    return blocks


def _lz4_block(table, at):
    """Decodes the size of a block and its LZ4 sequences. Returns the content and the offset after it."""
    size = shift = 0
    while table[at] & 0x80 and shift < 21:
        size, shift, at = size | (table[at] & 0x7F) << shift, shift + 7, at + 1
    size, at, out = size | table[at] << shift, at + 1, bytearray()

    def length(nibble):
        nonlocal at
        total, more = nibble, 255 if nibble == 15 else 0
        while more == 255:
            more, at = table[at], at + 1
            total += more
        return total

    while len(out) < size:
        token, at = table[at], at + 1
        literals = length(token >> 4)
        out, at = out + table[at : at + literals], at + literals
        if len(out) < size:
            back, at = int.from_bytes(table[at : at + 2], "little"), at + 2
            if not 0 < back <= len(out):
                raise ValueError("not a match")
            count = length(token & 15) + 4
            out += (out[-back:] * (count // back + 1))[:count]
    if not size or len(out) != size or table[at : at + 1] != LZ4_BLOCK:
        raise ValueError("not a block")
    return bytes(out), at
