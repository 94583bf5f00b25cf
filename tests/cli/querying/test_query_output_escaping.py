"""Data sends no control characters to a terminal, and keeps them in a pipe."""

import pytest

from rewinddb.cli.querying import query_output

TEXT = 'é"\x1b[2K\r\n\x7f\x9b\u202e'


@pytest.mark.parametrize("form", query_output.FORMATS)
def test_terminal_gets_only_printable_lines(monkeypatch, capsys, form):
    monkeypatch.setattr(query_output, "terminal_width", lambda: 200)
    query_output.print_result([{TEXT: TEXT}], form)
    shown = capsys.readouterr().out
    assert shown.count("\r\n") == (2 if form == "csv" else 0)
    assert shown.count("é") == 2 and shown.replace("\r\n", "").replace("\n", "").isprintable()


def test_pipe_gets_the_exact_csv(capsys):
    query_output.print_result([{"a": TEXT}], "csv")
    assert TEXT.replace('"', '""') in capsys.readouterr().out
