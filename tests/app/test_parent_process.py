"""A job whose server stops during its start ends without a traceback."""

import io
import sys

import pytest

from rewinddb.app.new_cluster.bootstrap_job import receive_request


@pytest.mark.parametrize("sent", [b"", b'{"settings":'])
def test_job_ends_if_its_request_is_incomplete(sent, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(sent)))
    with pytest.raises(SystemExit) as ended:
        receive_request()
    assert ended.value.code == 1
