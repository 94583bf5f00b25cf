"""The stored record of a branch."""

import pytest

from rewinddb.branches.record import RECORD_FILE, BranchRecord, BranchRequest, read_record, write_record
from rewinddb.model.errors import Corrupt
from rewinddb.proxy.auth import make_credential


def test_record_round_trip(tmp_path):
    request = BranchRequest(
        name="a", at="index:7", keep_ms=5, allow=("http",), credential=make_credential("x", 1).to_document()
    )
    record = BranchRecord(request=request, port=28100, log_index=7, moment_ms=1, made_ms=2, ends_ms=7)
    write_record(tmp_path, record)
    assert read_record(tmp_path) == record
    assert (tmp_path / RECORD_FILE).stat().st_mode & 0o077 == 0  # it has the keys of a password


@pytest.mark.parametrize("text", [None, "", "{}", '{"port": 1'])
def test_unreadable_record_is_corrupt(tmp_path, text):
    if text is not None:
        (tmp_path / RECORD_FILE).write_text(text)
    with pytest.raises(Corrupt, match=RECORD_FILE):
        read_record(tmp_path)
