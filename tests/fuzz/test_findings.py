"""Inputs on which a parser once raised an undocumented error, or took time or memory out of proportion."""

import io
import sys
import tarfile
import tracemalloc
from contextlib import contextmanager

import msgspec
import pytest

from rewinddb.backup.vaults.format import manifest
from rewinddb.backup.vaults.format.vault import LABEL, DamagedLabel
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.conf.settings import load
from rewinddb.dump.formats.json_splitter import JsonRowSplitter
from rewinddb.dump.formats.tar_reader import TarReader
from rewinddb.model.errors import BadSetting, Corrupt, ReqlQueryLogicError, ReqlUserError, UnfitArchive
from rewinddb.model.log import effect
from rewinddb.model.rethinkdb.function_blob import FunctionBlob
from rewinddb.model.rethinkdb.pretty_query import function_text
from rewinddb.model.rethinkdb.protobuf_terms import read_term
from rewinddb.model.rethinkdb.serialization import string_bytes
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.proxy.frames import error_frame
from rewinddb.reql.context.http_interface import HttpResponse
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.terms.http_parsing import parse_headers
from tests.backup.vault_kit import OfflineVault

LONG = "x" * 5_000_000


@contextmanager
def at_most_bytes(limit):
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < limit
    finally:
        tracemalloc.stop()


@pytest.mark.slow
def test_pax_header_is_not_copied_for_each_record():
    records = {f"k{number}": "v" for number in range(20_000)}
    with tarfile.open(fileobj=(stream := io.BytesIO()), mode="w", format=tarfile.PAX_FORMAT) as archive:
        member = tarfile.TarInfo("a")
        member.pax_headers = {**records, "path": "last"}
        archive.addfile(member)
    data = stream.getvalue()
    stream = io.BytesIO(data[: data.index(b"path=last") + 4096])
    with at_most_bytes(1.5 * len(data)):
        assert next(iter(TarReader(stream))).name == "last"


def test_old_function_is_not_copied_at_each_level():
    term = b"\x08\x01\x12" + string_bytes(b"\x08\x04\x22" + string_bytes(bytes(1 << 18)))
    for _ in range(100):
        term = b"\x08\x11\x1a" + string_bytes(term)
    with at_most_bytes(5 * len(term)):
        read_term(term)


@pytest.mark.parametrize("body", [[10], [10, []], [10, {}], [10, [{}]], [10, [[2]]], [10, [[1, []]]]])
def test_malformed_variable_of_a_function_is_left_to_the_compiler(body):
    assert FunctionBlob(body=body, captured={1: 2}).func_term() == [69, [[2, []], body]]


@pytest.mark.parametrize("body", [[10, []], [69, []], [69, [1, 1]], [170, [[154, [[2, [{}, "a"]]]]]]])
def test_function_with_unexpected_arguments_has_a_text(body):
    assert function_text(FunctionBlob(body=body), lambda number: Term(number).name)


@pytest.mark.parametrize(
    ("version", "first"),
    [
        (1, []),
        (1, [[]]),
        (1, [99]),
        (1, [1, 1, b"k"]),
        (1, [1, 1, "k", b"r"]),
        (1, [3]),
        (2, [3, [], b""]),
        (2, [3, 1, []]),
    ],
)
def test_malformed_effect_is_corrupt(version, first):
    with pytest.raises(Corrupt):
        effect.decode_for_tables(msgspec.msgpack.encode([version, 0, [first]]), {1})


@pytest.mark.parametrize("raw", [b"Sabc", b"A", b"N1", b"S\xff\0", b"A" * sys.getrecursionlimit()], ids=len)
def test_malformed_key_is_corrupt(raw):
    with pytest.raises(Corrupt):
        key_from_bytes(raw)


@pytest.mark.parametrize("fields", ["", ', "cluster_id": 5', ', "cluster_id": "c", "created_ms": "x"'])
def test_label_without_valid_fields_is_damaged(tmp_path, fields):
    (tmp_path / LABEL).write_text(f'{{"format": 1{fields}}}')
    with pytest.raises(DamagedLabel):
        OfflineVault(f"file://{tmp_path}").claim("c", 0)


def test_slice_name_that_claims_many_entries_allocates_nothing():
    with pytest.raises(UnfitArchive):
        manifest.decode_segment(
            manifest.encode_segment(manifest.ArchivedSegment("c", [])), manifest.SliceName(1, 1 << 60, 0, 0)
        )


def test_broken_escape_before_a_multibyte_character_is_reported():
    with pytest.raises(UnfitArchive):
        JsonRowSplitter("t.json").feed('{"a":"\\ud83é"}\n'.encode())


@pytest.mark.parametrize("text", ["index:" + "9" * 5000, "-" + "9" * 5000 + "m", "a" + " " * 50_000 + "!"], ids=len)
def test_very_long_recovery_target_is_refused(text):
    with pytest.raises(BadSetting):
        parse_recovery_target(text, 0)


@pytest.mark.parametrize("value", ["0x" + "f" * 5000, "!!bool x", "!!int ''", "!!map x", "!!set x"], ids=len)
def test_malformed_yaml_value_is_refused(tmp_path, value):
    (tmp_path / "settings.yaml").write_text(f"driver:\n  port: {value}\n")
    with pytest.raises(BadSetting):
        load(tmp_path / "settings.yaml")


def test_link_header_is_encoded_once():
    class Counted(str):
        encodings = 0

        def encode(self, *arguments):
            Counted.encodings += 1
            return super().encode(*arguments)

    line = Counted(",".join(f'</é{number}>; rel="{number}"' for number in range(100)))
    assert (
        parse_headers(HttpResponse(200, [("Link", line)], b"", "", []), needs_links=True)["link"]['rel="99"'] == "/é99"
    )
    assert Counted.encodings == 1


def test_very_long_value_is_left_out_of_an_error():
    frame = error_frame(1, ReqlQueryLogicError(f"Database `{LONG}` is unknown.", path=(0, LONG, 1)))
    assert len(frame) < 1000 and b"is unknown." in frame
    assert len(str(BadSetting(LONG, LONG))) < 2000
    assert ReqlUserError(LONG).message == LONG
