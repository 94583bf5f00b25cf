"""RethinkDB's command lines and settings files start this server, or explain the difference."""

import errno
import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from rewinddb.app.initial_data import check_password
from rewinddb.app.server_process import FREE_PORTS
from rewinddb.cli.main import main
from rewinddb.cli.rethinkdb_options import (
    OPTIONS,
    format_options_table,
    is_conf,
    read_conf,
    translate_command_line,
    translate_options,
)
from rewinddb.model.errors import BadSetting

ROOT = Path(__file__).parents[2]
CONF = """# as packages install it
### Network options
bind=all
  driver-port = 28016   # not the usual one
port-offset=100

directory=/var/lib/rethinkdb/default
no-http-admin
cores=2
cache-size=1024
io-threads=64
server-tag=eu
server-tag=fast
"""


def test_conf_file_is_translated(tmp_path):
    path = tmp_path / "default.conf"
    path.write_text(CONF)
    assert is_conf(path)
    started = translate_options(read_conf(path))
    assert started.settings == {
        "driver.address": "0.0.0.0",
        "cluster.address": "0.0.0.0",
        "http.address": "0.0.0.0",
        "driver.port": 28116,
        "cluster.port": 29115,
        "http.port": 8180,
        "http.enabled": False,
        "server.data_dir": "/var/lib/rethinkdb/default",
        "server.readers": "auto",
        "storage.cache_bytes": 1 << 30,
    }
    assert [notice.split()[0] for notice in started.notices] == ["--server-tag", "--io-threads"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("bind=all\ndriver-prot=1\n", "line 2: 'driver-prot=1'.*`driver-port`"),
        ("directory=\n", "line 1: directory"),
        ("bind=all\n[x]\n", r"line 2: '\[x\]'"),
    ],
)
def test_conf_error_names_the_line(tmp_path, text, expected):
    (tmp_path / "a.conf").write_text(text)
    with pytest.raises(BadSetting, match=expected):
        read_conf(tmp_path / "a.conf")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("server:\n  name: a\n", False),
        ("# x\n\nbind=all\n", True),
        ("direct-io\nbind=all\n", True),
        ("", True),
        ("{a: 1}", False),
        ("---\nserver:\n  name: a\n", False),
        ("# managed\n--- # first document\nserver: {}\n...\n", False),
        ("%YAML 1.1\n---\nserver: {}\n", False),
        ("\ufeff---\r\n", False),
        ("server: {name: a=b}\n", False),
    ],
)
def test_conf_is_distinguished_from_yaml(tmp_path, text, expected):
    (tmp_path / "a.conf").write_text(text)
    assert is_conf(tmp_path / "a.conf") is expected


def test_options_with_different_meaning_are_rejected():
    with pytest.raises(BadSetting, match=r"'db1:29015'.*--secret-file.*rewinddb member invite -c db1`"):
        translate_options({"--join": ["db1:29015"]})
    assert translate_options({"--join": ["rdb1.abc"]}).settings == {"cluster.join": "rdb1.abc"}


def test_join_hosts_become_peers():
    options = {"--join": ["db1:29015", "db2", "db3"], "--canonical-address": ["db3"]}
    settings = translate_options(options, has_secret=True).settings
    assert settings == {"cluster.peers": ["db3", "db1:29015", "db2"], "cluster.advertise": "db3"}
    with pytest.raises(BadSetting, match="--canonical-address"):
        translate_options({"--join": ["db1"]}, has_secret=True)


def test_per_port_bind_overrides_bind():
    settings = translate_options({"--bind-http": ["127.0.0.1"], "--bind": ["all"]}).settings
    assert (settings["driver.address"], settings["http.address"]) == ("0.0.0.0", "127.0.0.1")


def test_random_password_is_printed_and_used():
    started = translate_options({"--initial-password": ["auto"]})
    assert started.notices == [f"Generated random admin password: {started.settings['admin.initial_password']}"]


def test_serve_accepts_rethinkdb_options(tmp_path):
    """All those on RethinkDB's help page, except the ones that need a file or a user."""
    flags = ["--driver-port", "0", "--cluster-port", "0", "--http-port", "0", "-d", str(tmp_path / "data")]
    for option in OPTIONS.values():
        if option.metavar in ("N", "MB", "SECONDS"):
            flags += [option.name, "8"]
        elif option.metavar in ("", "TAG", "CURVE", "URL", "NAME"):
            flags += [option.name, *(["x"] if option.metavar else [])]
    flags += ["--tls-min-protocol", "TLSv1.2", "--tls-ciphers", "EECDH+AESGCM:EDH+AESGCM"]
    result = CliRunner().invoke(main, ["serve", *flags, "--check-config"])
    assert (result.exit_code, result.output) == (0, "Settings: valid.\n")


@pytest.mark.parametrize("given", [{"--tls-min-protocol": ["TLSv1.3"]}, {"--tls-ciphers": ["ECDHE+AES256"]}])
def test_stricter_tls_than_the_server_has_is_refused(given):
    with pytest.raises(BadSetting, match="--tls-"):
        translate_options(given)


@pytest.mark.parametrize(
    ("line", "is_required"),
    [
        ("serve", True),
        ("serve --no-require-password", False),
        ("rethinkdb", False),
        ("rethinkdb --require-password", True),
    ],
)
def test_password_is_required_except_on_the_command_line_of_rethinkdb(settings_of, line, is_required):
    assert settings_of(*line.split())[1].admin.require_password is is_required


@pytest.mark.parametrize(
    ("program", "words", "expected"),
    [
        ("rewinddb", ["status"], ["status"]),
        ("rewinddb", [], []),
        ("rewinddb", ["rethinkdb", "--bind", "all"], ["serve", "--bind", "all", "--directory", "rethinkdb_data"]),
        ("rethinkdb", [], ["serve", "--directory", "rethinkdb_data"]),
        ("rethinkdb", ["-d", "x"], ["serve", "-d", "x"]),
        ("rethinkdb", ["-dx"], ["serve", "-dx"]),
        ("rethinkdb", ["serve"], ["serve", "--directory", "rethinkdb_data"]),
        ("rethinkdb", ["create"], ["create", "--directory", "rethinkdb_data"]),
        ("rethinkdb", ["--config-file=a.conf"], ["serve", "--config-file=a.conf"]),
        ("rethinkdb", ["--version"], ["--version"]),
        ("rethinkdb", ["dump", "-f", "x"], ["dump", "-f", "x"]),
    ],
)
def test_command_line_is_translated(program, words, expected, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert translate_command_line(program, words) == expected


def test_create_refuses_existing_directory(tmp_path):
    run = CliRunner()
    assert run.invoke(main, ["create", "-d", str(tmp_path / "a")]).output == f"Created directory {tmp_path / 'a'}\n"
    again = run.invoke(main, ["create", "-d", str(tmp_path / "a")])
    assert again.exit_code == 2 and str(tmp_path / "a") in again.output


@pytest.mark.parametrize("subcommand", ["proxy", "admin"])
def test_unsupported_commands_explain_the_alternative(subcommand):
    result = CliRunner().invoke(main, [subcommand, "--join", "db1:29015"])
    assert result.exit_code == 2
    assert "RewindDB" in result.output


def test_default_directory_that_cannot_be_examined_is_an_error(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rethinkdb_data").symlink_to("rethinkdb_data")  # a loop, because root may enter any directory
    result = CliRunner().invoke(main, ["rethinkdb"], catch_exceptions=False)
    assert result.exit_code == 1 and f"rethinkdb_data: {os.strerror(errno.ELOOP)}" in result.stderr


@pytest.mark.parametrize(("in_file", "is_reported"), [("other", True), ("used", False), ("rewinddb_data", False)])
def test_overridden_data_directory_is_reported(tmp_path, monkeypatch, in_file, is_reported):
    monkeypatch.chdir(tmp_path)
    Path("settings.yaml").write_text(f"server: {{data_dir: {in_file}}}")
    flags = "--config", "settings.yaml", "--data-dir", str(tmp_path / "used"), "--check-config", *FREE_PORTS
    result = CliRunner().invoke(main, ["serve", *flags])
    assert (result.exit_code, f"has the data directory {tmp_path / in_file}, but" in result.stderr) == (0, is_reported)


def test_docs_list_all_options():
    assert "\n".join(format_options_table()) in (ROOT / "docs/rethinkdb-options.md").read_text()


@pytest.fixture
def settings_of(tmp_path, monkeypatch):
    """Runs a command line in an empty directory, up to the start of the server: (result, its settings or None)."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))

    def run(*words):
        started = []
        monkeypatch.setattr("rewinddb.app.daemon.run", lambda settings, launch: started.append(settings) or 0)
        return CliRunner().invoke(main, words), next(iter(started), None)

    return run


def make_data_directory(path):
    Path(path).mkdir(parents=True)
    Path(path, "identity.json").touch()


RETHINKDB_FORMS = [
    ("rethinkdb",),
    ("rethinkdb", "serve"),
    ("rethinkdb", "--config-file", "a.conf"),
    ("serve", "--config-file", "a.conf"),
]


@pytest.mark.parametrize("words", RETHINKDB_FORMS)
def test_all_rethinkdb_forms_use_one_data_directory(settings_of, words):
    Path("a.conf").write_text("driver-port=0\n")
    assert settings_of(*words)[1].server.data_dir == "rethinkdb_data"
    make_data_directory("rewinddb_data")
    assert settings_of(*words)[1].server.data_dir == "rewinddb_data"


def test_each_form_keeps_its_data_when_both_directories_exist(settings_of):
    make_data_directory("rewinddb_data")
    make_data_directory("rethinkdb_data")
    assert settings_of("rethinkdb")[1].server.data_dir == "rethinkdb_data"
    assert settings_of("rethinkdb", "serve")[1].server.data_dir == "rewinddb_data"


@pytest.mark.parametrize("words", [("serve", "--data-dir"), ("serve", "-d"), ("rethinkdb", "-d"), ("create", "-d")])
def test_expanding_a_tilde_never_hides_existing_data(settings_of, tmp_path, words):
    make_data_directory("./~/db")
    (tmp_path / "home/db").mkdir(parents=True)
    result, settings = settings_of(*words, "~/db")
    assert (result.exit_code, settings) == (2, None)
    assert str(tmp_path / "~/db") in result.output
    assert not any((tmp_path / "home/db").iterdir())
    assert settings_of("serve", "--data-dir", "./~/db")[1].server.data_dir == "./~/db"


def test_file_below_a_literal_tilde_needs_a_dot(settings_of, tmp_path):
    Path("./~").mkdir()
    Path("./~/s.yaml").write_text("---\nserver: {name: literal}\n")
    assert settings_of("serve", "--config", "~/s.yaml")[0].exit_code == 2
    assert settings_of("serve", "--config", "./~/s.yaml")[1].server.name == "literal"
    (tmp_path / "home").mkdir()
    (tmp_path / "home/s.yaml").write_text("server: {name: home}\n")
    assert settings_of("serve", "--config", "~/s.yaml")[1].server.name == "home"


@pytest.mark.parametrize("own", ["--canonical-address", "--advertise"])
def test_every_join_option_is_used(settings_of, own):
    joins = ("--join", "db1", "-j", "db2:29015", "--join", "db3:29015")
    _, settings = settings_of("serve", *joins, own, "db3", "--secret-file", "secret")
    assert settings.cluster.peers == ("db3", "db1", "db2:29015")


@pytest.mark.parametrize("other", ["db1", "rdb1.other", ""])
def test_token_with_another_join_is_rejected(settings_of, other):
    result, settings = settings_of("serve", "--join", other, "--join", "rdb1.abc")
    assert (result.exit_code, settings) == (2, None)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("rethinkdb", "127.0.0.1 ::1?"),
        ("rethinkdb --bind ::1", "127.0.0.1 ::1"),
        ("rethinkdb --bind 127.0.0.2 --bind 127.0.0.3", "127.0.0.2 127.0.0.3 127.0.0.1? ::1?"),
        ("rethinkdb --bind 127.0.0.2 --no-default-bind", "127.0.0.2"),
        ("rethinkdb --bind ::1 --no-default-bind", "::1"),
        ("rethinkdb --bind 127.0.0.2 --bind all", "0.0.0.0 ::?"),
        ("rethinkdb --bind ::", "0.0.0.0 ::?"),
        ("rethinkdb --bind all --bind-driver 127.0.0.2", "127.0.0.2 127.0.0.1? ::1?"),
        ("rethinkdb --config a.yaml", "127.0.0.5"),
        ("serve --config a.conf", "127.0.0.4 127.0.0.1 ::1?"),
        ("serve", "127.0.0.1"),
        ("serve --bind all --bind 127.0.0.2", "0.0.0.0"),
        ("serve --bind 127.0.0.2", "127.0.0.2"),
        ("serve --bind localhost --bind 127.0.0.2", "127.0.0.2 127.0.0.1"),
    ],
)
def test_addresses_of_the_driver_port(settings_of, line, expected):
    """A question mark follows an implied address."""
    Path("a.yaml").write_text("driver: {address: 127.0.0.5}")
    Path("a.conf").write_text("bind=127.0.0.1\nbind=127.0.0.4\n")
    addresses = settings_of(*line.split())[1].driver.addresses
    assert [one.host + "?" * one.is_implied for one in addresses] == expected.split()


def test_required_password_considers_every_address(settings_of):
    _, settings = settings_of("rethinkdb", "--require-password", "--bind", "127.0.0.2", "--bind", "db1.invalid")
    with pytest.raises(BadSetting, match=r"db1\.invalid"):
        check_password(settings, has_password=False)


@pytest.mark.parametrize(("line", "refuses"), [("rethinkdb serve", True), ("rethinkdb", False), ("serve", False)])
def test_form_that_never_created_a_directory_refuses_an_empty_one(settings_of, line, refuses):
    result, _ = settings_of(*line.split(), *FREE_PORTS, "--check-config")
    assert (result.exit_code != 0, "rewinddb create" in result.output) == (refuses, refuses)
