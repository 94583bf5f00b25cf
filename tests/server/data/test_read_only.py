"""Write restrictions on tables and databases."""

import pytest

from rewinddb.model.effect import DELETE_ROW, PUT_ROW, Kind
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.server.data.read_only import WriteRestrictions


def test_only_the_exempt_fiber_may_write():
    read_only = WriteRestrictions()
    read_only.reasons = {7: "a copy", "uuid": "holds copies"}
    for effect in ((PUT_ROW, 7, b"k", b"{}"), (DELETE_ROW, 7, b"k"), (int(Kind.DROP_DATABASE), "uuid")):
        for fiber in (None, "another"):
            with pytest.raises(ReqlOpFailedError, match="cop"):
                read_only.check([(PUT_ROW, 8, b"k", b"{}"), effect], fiber)
        read_only.exempt_fiber = "keeper"
        read_only.check([effect], "keeper")
        read_only.exempt_fiber = None
    read_only.check([(PUT_ROW, 8, b"k", b"{}"), (int(Kind.PUT_SYSTEM), "users", "uuid", {})], None)
