"""Sealed objects open in every later version, and nothing else does."""

import base64
import hashlib
import random
from compression import zstd

import pytest

from rewinddb.backup.vaults.format import sealing
from rewinddb.backup.vaults.format.sealing import (
    MIN_OBJECT_BYTES,
    Keyring,
    UnknownKey,
    content_hash,
    decompress,
    digest,
    key_id,
    load_keyring,
    new_key,
    open_sealed,
    seal,
    unseal,
)
from rewinddb.model.errors import BadSetting, UnfitArchive

KEY = bytes(range(32))
KEY_ID = "5852272a6bc32e00"
WRITTEN = {
    "plain": "52574e4402000000000000000000656e7472696573740ef8145425a8517bd82392460a6001",
    "compressed": "52574e440201000000000000000028b52ffd2007390000656e7472696573770934b44a9614b83c9292ecb5b59114",
    "encrypted": "52574e4402025852272a6bc32e004751860e8f387f94b4e423aa3406dd843c4178e2f61f3fd15cf825be3b1e94cee763f3b8"
    "d422a4dde3adfaad9208de5d7efdc5",
    "both": "52574e4402035852272a6bc32e002631fd3dcb2be47d8faf3e4169b12946e0097a759a4bd57f260afda50b0489e29c01c73fbd2ca"
    "ec3c3bad9abb46e541fa45ffaf9bbec52eadf5f7e05",
}
"""`entries` under the name `log/a`, as vaults hold it."""


def with_hash(before, name="log/a"):
    named = name.encode() + hashlib.sha256(before).digest()
    return before + hashlib.blake2b(named, digest_size=16, person=b"rewind object 2").digest()


@pytest.mark.parametrize("kind", WRITTEN)
def test_stored_objects_open_only_intact_and_under_their_name(kind):
    stored, ring = bytes.fromhex(WRITTEN[kind]), Keyring([KEY, new_key()])
    assert unseal("log/a", stored, ring) == unseal("log/a", stored, ring, is_known=True) == b"entries"
    assert open_sealed("log/a", stored, ring)[1] == (kind in ("compressed", "both"))
    for opening in (unseal, open_sealed):
        with pytest.raises(UnfitArchive, match="log/b is damaged, or was stored under another name"):
            opening("log/b", stored, ring)
    for at in range(len(stored)):
        for damaged in (stored[:at], stored[:at] + bytes((stored[at] ^ 1,)) + stored[at + 1 :]):
            with pytest.raises(UnfitArchive):
                unseal("log/a", damaged, ring)


def test_stored_hashes_are_stable():
    assert key_id(KEY).hex() == KEY_ID
    assert content_hash(b"rows") == content_hash(bytearray(b"rows")) == "fc082ddadbf7e3ce681bd16f6a0fabe8"
    assert seal("log/a", b"entries", Keyring(), 0).stored.hex() == WRITTEN["plain"]


@pytest.mark.parametrize("keys", [[], [KEY]])
@pytest.mark.parametrize("level", [0, 1, 2, 3])
def test_any_content_round_trips(keys, level):
    ring = Keyring(keys)
    for content in (b"", b"x", b"row " * 500):
        stored, sha256 = seal("log/a", content, ring, level)
        assert unseal("log/a", stored, ring) == content
        assert sha256 == digest(stored) == hashlib.sha256(stored).hexdigest()
        assert len(stored) >= MIN_OBJECT_BYTES or not content
    assert (len(stored) < 200) == (level > 0)
    assert (seal("log/a", content, ring, level).stored == stored) == (not keys), "no nonce is used twice"


def test_high_level_finds_distant_repeats():
    content = random.Random(1).randbytes(300_000) * 2
    assert len(seal("a", content, Keyring(), 3).stored) < 0.6 * len(content)


@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize(
    ("before", "why"),
    [
        (b"PK\3\4\2\0" + bytes(8) + b"x", r"is not an object of a vault \(its first bytes are b'PK\\x03\\x04'\)"),
        (b"RWND\2\0" + bytes(7), "is not an object of a vault"),
        (b"RWND\3\0" + bytes(8) + b"x", "has format 3/0, which this version does not read"),
        (b"RWND\0\0" + bytes(8) + b"x", "has format 0/0"),
        (b"RWND\2\4" + bytes(8) + b"x", "has format 2/4"),
        (b"RWND\2\1" + bytes(8) + b"no frame of zstd", "is damaged: "),
        (b"RWND\2\2" + bytes.fromhex(KEY_ID) + b"short", "is damaged, or"),
        (b"RWND\2\2" + bytes.fromhex(KEY_ID) + bytes(40), "is damaged, or"),
    ],
)
def test_malformed_object_with_a_valid_hash_is_rejected(before, why, is_known):
    with pytest.raises(UnfitArchive, match=f"^log/a {why}"):
        unseal("log/a", with_hash(before), Keyring([KEY]), is_known)


def test_error_names_the_required_key():
    for keys in ([], [new_key()]):
        with pytest.raises(UnknownKey, match=f"^log/a is encrypted with key {KEY_ID}, which"):
            unseal("log/a", bytes.fromhex(WRITTEN["both"]), Keyring(keys))


def test_oversized_object_is_not_decompressed(monkeypatch):
    monkeypatch.setattr(sealing, "MAX_OBJECT_BYTES", 100)
    assert decompress("a", zstd.compress(bytes(100))) == bytes(100)
    with pytest.raises(UnfitArchive, match="a is damaged: the frame would decompress to 101 bytes; the limit is 100"):
        decompress("a", zstd.compress(bytes(101)))
    with pytest.raises(UnfitArchive, match="a is damaged: the frame does not declare"):
        decompress("a", zstd.compress(b"x", options={zstd.CompressionParameter.content_size_flag: 0}))


def test_key_file_holds_only_keys_and_comments(tmp_path):
    file, line = tmp_path / "key", base64.b64encode(KEY).decode()
    file.write_text(f"\n# the first one\n  {line}  # since May\n\n")
    assert load_keyring({"key_file": str(file)}).ids == [KEY_ID]
    for wrong in (f"{line[:9]}!{line[9:]}", *(base64.b64encode(bytes(size)).decode() for size in (31, 33))):
        file.write_text(f"{line}\n{wrong}\n")
        with pytest.raises(BadSetting, match="line 2: not a base64 key of 32 bytes"):
            load_keyring({"key_file": str(file)})


@pytest.mark.parametrize(
    ("encoding", "phrases"), [("utf-8", ["old", " new "]), ("utf-8-sig", ["\ufeffold", "old", " new "])]
)
def test_each_line_is_a_passphrase_and_the_last_one_encrypts(tmp_path, monkeypatch, encoding, phrases):
    monkeypatch.setattr(sealing, "key_from_passphrase", lambda phrase: phrase.encode().ljust(32, b"."))
    (tmp_path / "phrases").write_text("old\n\n  \n new \n", encoding=encoding)
    ring = load_keyring({"passphrase_file": str(tmp_path / "phrases")})
    assert ring.ids == [key_id(sealing.key_from_passphrase(phrase)).hex() for phrase in phrases]
    assert ring.current()[1].startswith(b" new .")
    assert not load_keyring({}).encrypts


def test_log_segment_stores_distant_versions_of_a_row_once():
    rows = [random.Random(seed).randbytes(50_000).hex().encode() for seed in range(5)]
    content = b"".join(b'{"count":%d,"text":"%b"}' % (count, rows[count % 5]) for count in range(50))
    stored = seal("log/a", content, Keyring(), is_log=True).stored
    assert len(stored) < len(seal("log/a", content, Keyring()).stored) / 4
    assert sealing.unseal("log/a", stored, Keyring()) == content
