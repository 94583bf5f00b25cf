"""Receipts: what the cluster remembers of a query with an idempotency key, so that a repeat need not run.

Invariant: the first log entry of such a query carries a receipt, and so does its last one. Where these are the same
entry, the write and its result commit together.

    entry 41   rows, STARTED     a repeat after a crash here is refused as partly applied
    entry 42   rows
    entry 43   rows, the result  from here on, a repeat gets that result

Neither the key nor the query is stored, only their hashes. A receipt is named by its *slot*: the second in which it
expires, followed by its ID. Slots therefore sort in the order in which they are deleted.
"""

from collections import Counter
from enum import IntEnum
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from rewinddb.model.catalog import Catalog
from rewinddb.model.erasure import ERASURE_LIST, keys_erased_since
from rewinddb.model.errors import Corrupt
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.model.users import USERS

MAX_KEY_BYTES: Final = 255
LIFETIME_S: Final = 24 * 3600
MAX_RESULT_BYTES: Final = 256 << 10
EXPIRY_BYTES: Final = 5
ID_BYTES: Final = 16
DIGEST_BYTES: Final = 8

type ReceiptChange = tuple[bytes, bytes | None]
"""(slot, encoded `Receipt`), as a log entry holds it. None deletes the receipt."""


class RequestKey(NamedTuple):
    """The run options `idempotency_key` and `idempotency_deadline`, with the hash of the term that they came with."""

    text: bytes
    deadline_s: float | None
    term_digest: bytes


class State(IntEnum):
    """What a receipt knows. The `body` of the first three is the JSON text of the response's items."""

    ATOM = 1
    ARRAY = 2
    SEQUENCE = 3
    FAILED = 4  # by its own fault, after it had written; `body` is the error
    STARTED = 5
    TOO_LARGE = 6
    ERASED = 7
    SECRET = 8


class Receipt(msgspec.Struct, array_like=True, omit_defaults=True, frozen=True, gc=False):
    """The outcome of one query.

    Attributes:
        digest: Tells the query from another one under the same key.
        table_ids: The tables whose values `body` may show. None stands for all.
        erasures: Their `erasure_count` when the query began.
        query_id: Only if it has STARTED or FAILED.
    """

    digest: bytes
    state: State
    body: bytes = b""
    table_ids: tuple[int, ...] | None = ()
    erasures: int = 0
    query_id: str | None = None

    def without_result(self) -> Receipt:
        return Receipt(self.digest, State.ERASED)


encode_receipt: Final = msgspec.msgpack.Encoder().encode
_DECODER: Final = msgspec.msgpack.Decoder(Receipt)


def decode_receipt(record: bytes) -> Receipt:
    try:
        return _DECODER.decode(record)
    except UNDECODABLE as error:
        raise Corrupt(f"the receipt of an idempotency key is malformed: {error}") from error


def query_digest(key: RequestKey, db_name: bytes) -> bytes:
    """Identifies a query by its term and its default database. Other run options may differ in a repeat.

    The key, which is not stored, serves as a salt, so that the log does not confirm a guess of a password in the term.
    """
    return sha256(b"%b%b\0%b" % (key.term_digest, db_name, key.text)).digest()[:DIGEST_BYTES]


def receipt_id(catalog: Catalog, user: str, key: bytes) -> bytes:
    """A key belongs to its user, and not to a later one of the same name."""
    prefixes = catalog.derived(_user_prefixes)
    prefix = prefixes.get(user)
    if prefix is None:
        document = None if user == "admin" else USERS.get(catalog, user)
        prefix = prefixes[user] = msgspec.msgpack.encode((user, document and document.incarnation))
    return sha256(prefix + key).digest()[:ID_BYTES]


def _user_prefixes(catalog: Catalog) -> dict[str, bytes]:
    return {}


def expiry_of(slot: bytes) -> int:
    """Returns the Unix second after which a receipt is deleted. Its slot may be followed by anything."""
    return int.from_bytes(slot[:EXPIRY_BYTES])


def erasure_count(catalog: Catalog, table_ids: tuple[int, ...] | None) -> int:
    """Returns a number that grows with each erasure in one of the tables, or in any table for None."""
    if table_ids is None:
        return len(catalog.documents(ERASURE_LIST.name))
    return sum(map(catalog.derived(_erasures_by_table).__getitem__, table_ids))


def _erasures_by_table(catalog: Catalog) -> Counter[int]:
    return Counter(table_id for erasure in ERASURE_LIST.all(catalog).values() for table_id, _ in erasure.tables)


def has_erasure_since(known_ids: frozenset[str], catalog: Catalog, table_ids: tuple[int, ...] | None) -> bool:
    """Whether one of the tables, or any table for None, has an erasure besides those with these IDs."""
    if table_ids is None:
        return len(known_ids) != erasure_count(catalog, None)
    return any(keys_erased_since(known_ids, catalog, table_id) for table_id in table_ids)


def is_erased(receipt: Receipt, catalog: Catalog) -> bool:
    """Whether its result may show a row that has been erased since."""
    return receipt.erasures != erasure_count(catalog, receipt.table_ids)
