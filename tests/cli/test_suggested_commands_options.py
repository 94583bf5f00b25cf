"""A suggested command repeats the connection and vault options of the command that prints it."""

import shlex

import pytest

from rewinddb.cli.backup import expire, verify
from rewinddb.cli.suggested_commands import complete_commands


@pytest.mark.parametrize("options", [[], ["-c", "db1:28015", "-u", "ops", "-p"], ["--vault", "/mnt/old backups"]])
def test_suggested_command_reaches_the_same_server_and_vault(options):
    with verify.make_context("verify", [*options, "--depth", "rows"]) as given:
        message = complete_commands("Delete it: `rewinddb expire --image one`.")
    pasted = expire.make_context("expire", shlex.split(message.split("`")[1])[2:]).params
    assert pasted["images"] == ("one",)
    assert all(pasted[name] == given.params[name] for name in ("connect", "user", "ask_password", "vault"))


def test_command_that_needs_a_server_gets_no_url():
    with verify.make_context("verify", ["--vault", "/mnt/vault"]):
        assert complete_commands("Take one with `rewinddb backup`.") == "Take one with `rewinddb backup`."


def test_query_reaches_the_same_server():
    with verify.make_context("verify", ["-c", "db2:1"]):
        assert complete_commands("`rewinddb query 'r.now()'`") == "`rewinddb query 'r.now()' --connect db2:1`"
