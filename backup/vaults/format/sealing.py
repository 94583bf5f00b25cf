"""Compression, encryption and checksums of vault objects ("sealing").

An object is compressed, then encrypted if the vault has a key. Its name is authenticated with its content. An object
that fails a check is reported as damaged.

Format:

    b"RWND"
    version   1 byte: 2
    flags     1 byte: 1 = zstd, 2 = encrypted
    key ID    8 bytes; zeros if not encrypted
    nonce     12 bytes; only if encrypted
    body
    hash      16 bytes: BLAKE2b of the object's name and the SHA-256 of all preceding bytes

One pass over an object yields both this hash and the digest that manifests record. In version 1, which is still read,
the hash covers the name and the preceding bytes directly. The associated data of the AEAD (ChaCha20-Poly1305, RFC 8439)
is the header and the name, so encrypted objects can be neither forged nor swapped. The hash detects damage when there
is no key.

`cryptography` is imported lazily: every command imports this module, but few open an object.
"""

import base64
import hashlib
import os
from codecs import BOM_UTF8
from collections.abc import Mapping, Sequence
from compression import zstd
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.model.errors import BadSetting, UnfitArchive
from rewinddb.model.text.text_files import read_text
from rewinddb.model.zstd_frames import decompress_frame

MAGIC: Final = b"RWND"
VERSION: Final = 2
FIRST_VERSION: Final = 1
ZSTD: Final = 1
ENCRYPTED: Final = 2
NO_KEY: Final = bytes(8)
NONCE_BYTES: Final = 12
HASH_BYTES: Final = 16
DEFAULT_LEVEL: Final = 2  # of zstd; level 3 takes twice the time and makes rows of JSON no smaller
FAST_WINDOW_LOG: Final = 18
FAST_HASH_LOG: Final = 15
SEGMENT_WINDOW_LOG: Final = 25  # covers a merged log segment; zstd shrinks it to the size of the content
MIN_OBJECT_BYTES: Final = 14 + HASH_BYTES + 1  # minimum size of a valid object
MAX_OBJECT_BYTES: Final = 1 << 30  # uncompressed; checked before decompression
_CONTENT_KEY: Final = hashlib.blake2b(b"rewinddb contents, version 1", digest_size=32).digest()
_SCRYPT_SALT: Final = b"rewinddb vault key, version 1"  # fixed: a passphrase must give the same key on every server


class UnknownKey(UnfitArchive):
    """An object is encrypted with a key that is not in the keyring. It may be intact."""


class Sealed(NamedTuple):
    """An object's stored bytes and their SHA-256 in hex."""

    stored: bytes
    sha256: str


class Keyring:
    """A vault's keys by ID. The last key encrypts new objects; any of them may decrypt."""

    def __init__(self, keys: Sequence[bytes] = ()) -> None:
        self._keys = {key_id(key): key for key in keys}
        self._current = key_id(keys[-1]) if keys else None

    @property
    def encrypts(self) -> bool:
        return self._current is not None

    @property
    def ids(self) -> list[str]:
        """The key IDs in hex, which are safe to display."""
        return [id.hex() for id in self._keys]

    def current(self) -> tuple[bytes, bytes]:
        """Returns (ID, key) for encryption. Requires `encrypts`."""
        assert self._current is not None
        return self._current, self._keys[self._current]

    def find(self, id: bytes) -> bytes | None:
        return self._keys.get(id)


def key_id(key: bytes) -> bytes:
    """Returns a short identifier that reveals nothing about the key."""
    return hashlib.blake2b(key, digest_size=8, person=b"rewind key id").digest()


def new_key() -> bytes:
    return os.urandom(32)


def key_from_passphrase(passphrase: str) -> bytes:
    """Derives a key from a passphrase (scrypt, RFC 7914: N = 2**16, r = 8, p = 1; about 0.2 s)."""
    from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

    return Scrypt(salt=_SCRYPT_SALT, length=32, n=1 << 16, r=8, p=1).derive(passphrase.encode())


def read_key_file(path: Path) -> Keyring:
    """Reads one base64 key of 32 bytes per line, oldest first; `#` starts a comment. Raises BadSetting."""
    keys = []
    for number, line in enumerate(read_text(path).splitlines(), 1):
        text = line.partition("#")[0].strip()
        if not text:
            continue
        try:
            key = base64.b64decode(text, validate=True)
        except ValueError:
            key = b""
        if len(key) != 32:
            raise BadSetting(f"{path}, line {number}: not a base64 key of 32 bytes.")
        keys.append(key)
    if not keys:
        raise BadSetting(f"{path} holds no key.", "Make one with `rewinddb vault key FILE`.")
    return Keyring(keys)


def seal(
    name: str,
    content: bytes | bytearray,
    keyring: Keyring,
    level: int = DEFAULT_LEVEL,
    is_log: bool = False,
) -> Sealed:
    """Seals `content` for storage under `name`. `level` is zstd's, or 0 for no compression.

    `is_log` says that it may hold several versions of a row, far apart.
    """
    flags = 0
    body: bytes | bytearray = content
    if level:
        flags |= ZSTD
        body = zstd.compress(content, options=_compression_options(level, len(content), is_log))
    return _seal_body(name, body, flags, keyring)


def is_encrypted(stored: bytes) -> bool:
    return stored.startswith(MAGIC) and len(stored) >= MIN_OBJECT_BYTES and bool(stored[5] & ENCRYPTED)


def reseal(name: str, stored: bytes, keyring: Keyring) -> Sealed:
    """Seals an object with the current key, without compressing it again. Raises UnfitArchive."""
    body, is_compressed = open_sealed(name, stored, keyring)
    return _seal_body(name, body, ZSTD if is_compressed else 0, keyring)


def _seal_body(name: str, body: bytes | bytearray, flags: int, keyring: Keyring) -> Sealed:
    if not keyring.encrypts:
        return _with_hash(name, MAGIC + bytes((VERSION, flags)) + NO_KEY, body)
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

    id, key = keyring.current()
    head = MAGIC + bytes((VERSION, flags | ENCRYPTED)) + id
    nonce = os.urandom(NONCE_BYTES)
    return _with_hash(name, head + nonce, ChaCha20Poly1305(key).encrypt(nonce, body, head + name.encode()))


def _compression_options(level: int, size: int, is_log: bool) -> dict[int, int]:
    """Returns zstd parameters.

    Fast levels use tables that fit the CPU cache, which saves 1/7 of the time and makes JSON rows 1/30 larger.
    """
    parameter = zstd.CompressionParameter
    options: dict[int, int] = {parameter.compression_level: level}
    if level <= DEFAULT_LEVEL:
        options |= {parameter.window_log: FAST_WINDOW_LOG, parameter.hash_log: FAST_HASH_LOG}
    if is_log and size > 1 << FAST_WINDOW_LOG:
        options[parameter.window_log] = SEGMENT_WINDOW_LOG
    return options


def _with_hash(name: str, *parts: bytes | bytearray) -> Sealed:
    whole = hashlib.sha256()
    for part in parts:
        whole.update(part)
    named = _name_hash(name, whole.digest())
    whole.update(named)
    return Sealed(b"".join((*parts, named)), whole.hexdigest())


def _name_hash(name: str, sha256: bytes) -> bytes:
    return hashlib.blake2b(name.encode() + sha256, digest_size=HASH_BYTES, person=b"rewind object 2").digest()


def _hash(version: int, name: str, before: bytes | memoryview) -> bytes:
    """Computes the trailing hash of an object from the bytes that precede it."""
    if version != FIRST_VERSION:
        return _name_hash(name, hashlib.sha256(before).digest())
    named = hashlib.blake2b(name.encode(), digest_size=HASH_BYTES, person=b"rewind object")
    named.update(before)
    return named.digest()


def unseal(name: str, stored: bytes, keyring: Keyring, is_known: bool = False) -> bytes:
    """Verifies, decrypts and decompresses an object. Raises UnfitArchive. For `is_known`, see `open_sealed`."""
    body, is_compressed = open_sealed(name, stored, keyring, is_known)
    return decompress(name, body) if is_compressed else body


def decompress(name: str, body: bytes) -> bytes:
    """Decompresses the zstd frame of the object `name`. Raises UnfitArchive."""
    try:
        return decompress_frame(body, MAX_OBJECT_BYTES)
    except zstd.ZstdError as error:
        raise UnfitArchive(f"{name} is damaged: {error}.") from error


def open_sealed(name: str, stored: bytes, keyring: Keyring, is_known: bool = False) -> tuple[bytes, bool]:
    """Verifies and decrypts an object. Returns its body and whether that is compressed. Raises UnfitArchive.

    `is_known` skips the trailing hash, for callers that have already checked the digest against a manifest.
    """
    if len(stored) < 14 + HASH_BYTES or not stored.startswith(MAGIC):
        raise UnfitArchive(f"{name} is not an object of a vault (its first bytes are {stored[:4]!r}).")
    version, flags = stored[4], stored[5]
    if version not in (FIRST_VERSION, VERSION) or flags & ~(ZSTD | ENCRYPTED):
        raise UnfitArchive(f"{name} has format {version}/{flags}, which this version does not read.")
    if not is_known and _hash(version, name, memoryview(stored)[:-HASH_BYTES]) != stored[-HASH_BYTES:]:
        raise UnfitArchive(f"{name} is damaged, or was stored under another name.")
    body = stored[14:-HASH_BYTES]
    key = key_for(name, stored, keyring)
    if key is not None:
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

        try:
            body = ChaCha20Poly1305(key).decrypt(body[:NONCE_BYTES], body[NONCE_BYTES:], stored[:14] + name.encode())
        except (InvalidTag, ValueError) as error:
            raise UnfitArchive(f"{name} is damaged, or was stored under another name.") from error
    return body, bool(flags & ZSTD)


def key_for(name: str, stored: bytes, keyring: Keyring) -> bytes | None:
    """Returns an object's key, or None if it is not encrypted. Raises UnknownKey."""
    if not stored[5] & ENCRYPTED:
        return None
    key = keyring.find(stored[6:14])
    if key is None:
        raise UnknownKey(
            f"{name} is encrypted with key {stored[6:14].hex()}, which is not in the keyring.",
            "Give the key file or passphrase that this vault was written with, including the keys of all rotations.",
        )
    return key


def digest(stored: bytes) -> str:
    """Returns the SHA-256 of an object's stored bytes, in hex."""
    return hashlib.sha256(stored).hexdigest()


def content_hash(content: bytes | bytearray) -> str:
    """Returns a checksum of a block's uncompressed content, in hex.

    It is Poly1305 with a public key, which takes a seventh of the time of SHA-256. Accidental damage goes undetected
    with probability 2**-100. A forger could match it, but would first have to match the SHA-256 of the stored object.
    """
    from cryptography.hazmat.primitives.poly1305 import Poly1305

    return Poly1305.generate_tag(_CONTENT_KEY, content).hex()


def load_keyring(settings: Mapping[str, str]) -> Keyring:
    """Loads the keyring from `key_file` or `passphrase_file`; it is empty if neither is set. Raises BadSetting."""
    if "key_file" in settings:
        return read_key_file(Path(settings["key_file"]))
    if "passphrase_file" in settings:
        text = read_text(settings["passphrase_file"])
        phrases = [line for line in text.splitlines() if line.strip()]
        if phrases and Path(settings["passphrase_file"]).read_bytes().startswith(BOM_UTF8):
            phrases.insert(0, BOM_UTF8.decode() + phrases[0])  # some existing vaults include the BOM in the passphrase
        if not phrases:
            raise BadSetting(f"{settings['passphrase_file']} holds no passphrase.")
        return Keyring([key_from_passphrase(phrase) for phrase in phrases])
    return Keyring()
