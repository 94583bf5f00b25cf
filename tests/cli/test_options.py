"""Where a command finds its login."""

import click
import pytest
from click.testing import CliRunner

from rewinddb.cli.certificate_scope import export_certificate
from rewinddb.cli.options import client_options, pop_connection_params

LOGIN = {"REWINDDB_CLIENT_PASSWORD_FILE": "usual", "REWINDDB_CLIENT_TLS_CERT": "usual"}
BRANCH = {"RETHINKDB_DRIVER_PORT": "28100", "RETHINKDB_PASSWORD": "branch"}
EXPORTED = export_certificate("other", ["localhost"], [28015, 28100], {})


@click.command()
@client_options
def show_login(**flags):
    server = pop_connection_params(flags)
    click.echo(f"{server.password} {server.tls_cert}")


@pytest.mark.parametrize(
    ("flags", "variables", "expected"),
    [
        ("", LOGIN, "usual usual"),
        ("--password-file other --tls-cert other", LOGIN, "other other"),
        ("-p", LOGIN, "typed usual"),
        ("", LOGIN | BRANCH, "branch usual"),
        ("", EXPORTED, "None other"),
        ("-c 127.0.0.1:28100", EXPORTED, "None other"),
        ("-c localhost:28016", EXPORTED, "None None"),
        ("-c 127.0.0.2:28015", EXPORTED, "None None"),
        ("-c localhost:28016", EXPORTED | LOGIN, "usual usual"),
        ("", export_certificate("other", ["localhost"], [28100], LOGIN), "None usual"),
        ("", export_certificate("other", ["localhost"], [28101], EXPORTED), "None other"),
        ("", dict.fromkeys(LOGIN, "") | {"REWINDDB_PASSWORD_FILE": "usual"}, "None None"),
        ("", {"REWINDDB_CLIENT_TLS_CERT": "missing"}, "REWINDDB_CLIENT_TLS_CERT names missing"),
    ],
)
def test_environment_supplies_what_the_flags_omit(tmp_path, monkeypatch, flags, variables, expected):
    monkeypatch.chdir(tmp_path)
    for name in ("usual", "other"):
        (tmp_path / name).write_text(f"{name}\n")
    result = CliRunner().invoke(show_login, flags, "typed\n", variables)
    assert expected in f"{result.stdout}{result.exception}"
