"""The example of docs/development/testing.md passes."""

import pytest

from tests.manual.code_blocks import read_blocks


@pytest.mark.extended
def test_example_of_the_kit(tmp_path):
    [example], names = [block for block in read_blocks("docs/development/testing.md") if block.file], {}
    exec(example.code, names)
    names["test_undrop_after_a_failover"](tmp_path)
