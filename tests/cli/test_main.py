"""The command line: flags reach the settings, mistakes give exit code 2 and a reason."""

import socket

import pytest
from click.testing import CliRunner

from rewinddb.cli.main import main
from rewinddb.cli.serve import pop_password_variables
from rewinddb.model.errors import BadSetting
from rewinddb.server import VERSION


def run(*arguments):
    return CliRunner().invoke(main, list(arguments))


def test_version():
    assert run("version").output == run("--version").output
    assert run("version").output.startswith(f"rewinddb {VERSION} ")


def test_help_names_every_verb():
    output = run("--help").output
    for verb in ("serve", "log", "dump", "restore", "export", "import", "index-rebuild", "version"):
        assert f"  {verb} " in output


@pytest.mark.parametrize(
    ("words", "near"),
    [(["staus"], "status"), (["bakcup"], "backup"), (["vault", "ad"], "add"), (["log", "shwo"], "show")],
)
def test_a_mistyped_verb_is_told_the_nearest(words, near):
    result = run(*words)
    assert result.exit_code == 2
    assert f"Error: No such command '{words[-1]}'. Did you mean `{near}`?" in result.output


FREE_PORTS = ["--driver-port", "0", "--cluster-port", "0", "--http-port", "0"]


def test_the_settings_that_the_project_ships_are_fine(request, tmp_path):
    path = request.config.rootpath / "conf" / "single.yaml"
    result = run("serve", "--config", str(path), "--data-dir", str(tmp_path / "data"), *FREE_PORTS, "--check-config")
    assert (result.exit_code, result.output) == (0, f"{path}: fine.\n")
    assert not (tmp_path / "data").exists()


def test_settings_with_which_no_server_would_start_are_not_fine(tmp_path):
    """All is told at once, and nothing is made."""
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "notes.txt").touch()
    (tmp_path / "pem").write_text("no certificate")
    (tmp_path / "log.yaml").write_text("[1]")
    settings = tmp_path / "settings.yaml"
    settings.write_text(f"driver: {{tls: {{certificate_file: {tmp_path}/pem, key_file: {tmp_path}/pem}}}}")
    flags = ["--data-dir", f"{tmp_path}/data", "--join", "rdb1.x", "--initial-password-file", f"{tmp_path}/absent"]
    result = run("serve", "--config", str(settings), *flags, *FREE_PORTS, "--check-config")
    assert result.exit_code == 2
    for said in (
        "notes.txt",
        f"{tmp_path}/pem",
        "cluster.join",
        f"{tmp_path}/absent",
    ):
        assert said in result.output
    assert [path.name for path in (tmp_path / "data").iterdir()] == ["notes.txt"]


@pytest.mark.parametrize(
    ("setting", "said"),
    [
        ("logging: {file: ABSENT/log}", "logging.file"),
        ("logging: {config_file: LIST}", "list.yaml"),
        ("server: {data_dir: LIST}", "list.yaml"),
        ("server: {expect_data: true, data_dir: ABSENT}", "server.expect_data"),
        ("driver: {port: TAKEN}", "driver"),
        ("admin: {require_password: true}, http: {address: 0.0.0.0}", "password"),
    ],
)
def test_each_check_of_a_start_counts(tmp_path, setting, said):
    (tmp_path / "list.yaml").write_text("[1]")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        names = {"ABSENT": f"{tmp_path}/absent", "LIST": f"{tmp_path}/list.yaml", "TAKEN": str(taken.getsockname()[1])}
        for name, value in names.items():
            setting = setting.replace(name, value)
        (tmp_path / "settings.yaml").write_text(f"{{{setting}}}")
        ports = FREE_PORTS[2:] if "driver" in setting else FREE_PORTS
        result = run("serve", "--config", str(tmp_path / "settings.yaml"), *ports, "--check-config")
    assert result.exit_code == 2
    assert said in result.output


@pytest.mark.parametrize(
    ("flags", "said"),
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
def test_a_wrong_flag_gives_exit_code_2_and_a_reason(flags, said):
    result = run("serve", *flags, "--check-config")
    assert result.exit_code == 2
    assert said in result.output


@pytest.mark.parametrize("verb", ["show", "verify"])
def test_the_log_of_a_folder_that_is_not_there(verb, tmp_path):
    result = run("log", verb, "--data-dir", str(tmp_path / "absent"))
    assert result.exit_code == 2
    assert "does not exist" in result.output


@pytest.mark.parametrize(
    ("sources", "said"),
    [
        ("[{url: db1}]", "'db1'"),
        ("[{url: 'rethinkdb://a:secret@db1'}]", "password"),
        ("[{url: 'rethinkdb://db1', only: 'a b'}]", "a b"),
        ("[{url: 'rethinkdb://db1'}, {url: 'rethinkdb://db2'}]", "one source"),
    ],
)
def test_a_wrong_source_is_refused_before_the_start(tmp_path, sources, said):
    path = tmp_path / "settings.yaml"
    path.write_text(f"sources: {sources}\n")
    result = run("serve", "--config", str(path), "--check-config")
    assert result.exit_code == 2
    assert said in result.output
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
def test_the_password_that_a_container_is_given(variables, found):
    environment = {**variables, "PATH": "/bin"}
    if isinstance(found, str):
        with pytest.raises(BadSetting, match=found):
            pop_password_variables(environment)
    else:
        assert pop_password_variables(environment) == found
    assert "REWINDDB_PASSWORD" not in environment
