"""The entry point and `serve`: options reach the settings, and mistakes give exit code 2 with a reason."""

import socket
from contextlib import closing

import pytest
from click.testing import CliRunner

from rewinddb.app.standby.files import StandbyFiles
from rewinddb.cli.main import main
from rewinddb.cli.serve import pop_password_variables
from rewinddb.model.errors import BadSetting
from rewinddb.server import VERSION
from rewinddb.server.host.data_directory import DataDirectory
from tests import pem


def run(*arguments):
    return CliRunner().invoke(main, list(arguments))


@pytest.mark.slow
def test_version():
    assert run("version").output == run("--version").output
    assert run("version").output.startswith(f"rewinddb {VERSION} ")


def test_help_lists_subcommands():
    output = run("--help").output
    for subcommand in ("serve", "log", "dump", "restore", "export", "import", "index-rebuild", "version"):
        assert f"  {subcommand} " in output


@pytest.mark.parametrize(
    ("words", "near"),
    [(["staus"], "status"), (["bakcup"], "backup"), (["vault", "ad"], "add"), (["log", "shwo"], "show")],
)
def test_mistyped_subcommand_gets_a_suggestion(words, near):
    result = run(*words)
    assert result.exit_code == 2
    assert f"Error: No such command '{words[-1]}'. Did you mean `{near}`?" in result.output


FREE_PORTS = ["--driver-port", "0", "--cluster-port", "0", "--http-port", "0"]


def test_shipped_settings_are_valid(request, tmp_path):
    path = request.config.rootpath / "conf" / "single.yaml"
    result = run("serve", "--config", str(path), "--data-dir", str(tmp_path / "data"), *FREE_PORTS, "--check-config")
    assert (result.exit_code, result.output) == (0, f"{path}: valid.\n")
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("has_log", "was_standby", "is_standby", "expected"),
    [
        (True, False, True, "cannot become a standby"),
        (False, True, False, "belongs to a standby"),
        (False, False, True, "valid"),
        (False, True, True, "valid"),
        (True, True, True, "valid"),
        (True, True, False, "valid"),
    ],
)
def test_check_config_compares_the_role_with_the_directory(tmp_path, has_log, was_standby, is_standby, expected):
    with closing(DataDirectory(tmp_path / "data")) as directory:
        if has_log:
            (directory.log / "1.wal").touch()
        if was_standby:
            StandbyFiles(directory.path).path.mkdir()
        flags = ["--standby", "--bootstrap-vault", f"file://{tmp_path}/vault"] if is_standby else []
        assert expected in run("serve", "--data-dir", str(directory.path), *flags, *FREE_PORTS, "--check-config").output


@pytest.mark.parametrize(("issuer", "code"), [("ca", 0), ("other", 2)])
def test_check_config_tries_the_handshake_of_members(tmp_path, issuer, code):
    authorities = {name: pem.authority(tmp_path, name) for name in ("ca", "other")}
    certificate, key = pem.signed(tmp_path, *authorities[issuer], "member")
    settings = tmp_path / "settings.yaml"
    settings.write_text(
        f"cluster:\n tls: {{certificate_file: {certificate}, key_file: {key}, ca_file: {tmp_path}/ca.pem}}"
    )
    result = run("serve", "--config", str(settings), "--data-dir", f"{tmp_path}/data", *FREE_PORTS, "--check-config")
    assert (result.exit_code, "would reject it" in result.output) == (code, bool(code))


def test_check_config_reports_all_problems(tmp_path):
    """All problems are reported at once, and nothing is created."""
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "notes.txt").touch()
    (tmp_path / "pem").write_text("no certificate")
    (tmp_path / "log.yaml").write_text("[1]")
    settings = tmp_path / "settings.yaml"
    settings.write_text(f"driver: {{tls: {{certificate_file: {tmp_path}/pem, key_file: {tmp_path}/pem}}}}")
    flags = ["--data-dir", f"{tmp_path}/data", "--join", "rdb1.x", "--initial-password-file", f"{tmp_path}/absent"]
    result = run("serve", "--config", str(settings), *flags, *FREE_PORTS, "--check-config")
    assert result.exit_code == 2
    for expected in (
        "notes.txt",
        f"{tmp_path}/pem",
        "cluster.join",
        f"{tmp_path}/absent",
    ):
        assert expected in result.output
    assert [path.name for path in (tmp_path / "data").iterdir()] == ["notes.txt"]


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("logging: {file: ABSENT/log}", "logging.file"),
        ("logging: {config_file: LIST}", "list.yaml"),
        ("server: {data_dir: LIST}", "list.yaml"),
        ("server: {expect_data: true, data_dir: ABSENT}", "server.expect_data"),
        ("driver: {port: TAKEN}", "driver"),
        ("admin: {require_password: true}, http: {address: 0.0.0.0}", "password"),
    ],
)
def test_check_config_runs_each_startup_check(tmp_path, setting, expected):
    (tmp_path / "list.yaml").write_text("[1]")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        names = {"ABSENT": f"{tmp_path}/absent", "LIST": f"{tmp_path}/list.yaml", "TAKEN": str(taken.getsockname()[1])}
        for name, value in names.items():
            setting = setting.replace(name, value)
        (tmp_path / "settings.yaml").write_text(f"{{{setting}}}")
        ports = FREE_PORTS[2:] if "driver" in setting else FREE_PORTS
        result = run("serve", "--config", str(tmp_path / "settings.yaml"), *ports, "--check-config")
    assert result.exit_code == 2
    assert expected in result.output


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        (["--driver-port", "70000"], "driver.port"),
        (["--durability", "none"], "writes.durability"),
        (["--log-level", "loud"], "logging.level"),
        (["--data-dir", ""], "The name is empty"),
        (["--initial-password-file", ""], "The name is empty"),
        (["--cache-bytes", "much"], "storage.cache_bytes"),
        (["--cache-bytes", "-5"], "storage.cache_bytes"),
        (["--driver-port", "many"], "'many' is not a valid integer"),
        (["--config", "absent.yaml"], "absent.yaml"),
        (["--colour"], "No such option"),
    ],
)
def test_invalid_option_is_a_usage_error(flags, expected):
    result = run("serve", *flags, "--check-config")
    assert result.exit_code == 2
    assert expected in result.output


@pytest.mark.parametrize("subcommand", ["show", "verify"])
def test_log_commands_need_an_existing_directory(subcommand, tmp_path):
    result = run("log", subcommand, "--data-dir", str(tmp_path / "absent"))
    assert result.exit_code == 2
    assert "does not exist" in result.output


@pytest.mark.parametrize(
    ("sources", "expected"),
    [
        ("[{url: db1}]", "'db1'"),
        ("[{url: 'rethinkdb://a:secret@db1'}]", "password"),
        ("[{url: 'rethinkdb://db1', only: 'a b'}]", "a b"),
        ("[{url: 'rethinkdb://db1'}, {url: 'rethinkdb://db2'}]", "one source"),
    ],
)
def test_invalid_source_is_rejected_before_startup(tmp_path, sources, expected):
    path = tmp_path / "settings.yaml"
    path.write_text(f"sources: {sources}\n")
    result = run("serve", "--config", str(path), "--check-config")
    assert result.exit_code == 2
    assert expected in result.output
    assert "secret" not in result.output


@pytest.mark.parametrize(
    ("variables", "found"),
    [
        ({}, {}),
        ({"REWINDDB_PASSWORD": "x"}, {"admin.initial_password": "x", "admin.initial_password_file": ""}),
        (
            {"REWINDDB_PASSWORD_FILE": "/run/secrets/pw"},
            {"admin.initial_password": "", "admin.initial_password_file": "/run/secrets/pw"},
        ),
        ({"REWINDDB_PASSWORD": ""}, "REWINDDB_PASSWORD is empty"),
        ({"REWINDDB_PASSWORD_FILE": ""}, "REWINDDB_PASSWORD_FILE is empty"),
        ({"REWINDDB_PASSWORD": "x", "REWINDDB_PASSWORD_FILE": "y"}, "both set"),
    ],
)
def test_password_from_environment(variables, found):
    environment = {**variables, "PATH": "/bin"}
    if isinstance(found, str):
        with pytest.raises(BadSetting, match=found):
            pop_password_variables(environment)
    else:
        assert pop_password_variables(environment) == found
    assert "REWINDDB_PASSWORD" not in environment
