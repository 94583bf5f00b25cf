"""Loading settings: values reach the server unchanged, and errors name the setting."""

import re
from dataclasses import fields, is_dataclass
from pathlib import Path

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.conf.settings import Settings, load
from rewinddb.model.errors import BadSetting

SINGLE = Path(__file__).parents[2] / "conf" / "single.yaml"


def names(cls, at=""):
    for field in fields(cls):
        value = getattr(cls, field.name, None) if not is_dataclass(field.default) else field.default
        if is_dataclass(value):
            yield from names(type(value), f"{at}{field.name}.")
        elif not field.metadata.get("is_internal"):
            yield at + field.name


def keys(section, at=""):
    for key, value in section.items():
        if isinstance(value, dict):
            yield from keys(value, f"{at}{key}.")
        else:
            yield at + key


def write(tmp_path, text):
    path = tmp_path / "settings.yaml"
    path.write_text(text, encoding="utf-8")
    return path


def test_single_yaml_holds_every_setting_with_its_default():
    assert load(SINGLE) == Settings()
    assert sorted(keys(yaml.safe_load(SINGLE.read_text(encoding="utf-8")))) == sorted(names(Settings))


def test_single_yaml_documents_every_section():
    for section in fields(Settings):
        assert f"\n{section.name}:" in SINGLE.read_text(encoding="utf-8")


def test_an_empty_file_gives_the_defaults(tmp_path):
    assert load(write(tmp_path, "")) == Settings()
    assert load(write(tmp_path, "driver:\n")) == Settings()


def test_flags_override_the_file(tmp_path):
    path = write(tmp_path, "driver: {port: 1, address: 0.0.0.0}\n")
    settings = load(path, {"driver.port": 0, "server.data_dir": "elsewhere", "http.port": None})
    assert (settings.driver.port, settings.driver.address) == (0, "0.0.0.0")
    assert settings.server.data_dir == "elsewhere"
    assert settings.http.port == 8080


@pytest.mark.parametrize(
    ("text", "expected_text"),
    [
        ("driver: {prot: 1}", "driver.prot: no such setting; .*: address, port, tls"),
        ("drivers: {port: 1}", "drivers: no such setting; .*: admin, alerts, backup, bootstrap"),
        ("driver: {port: 70000}", "driver.port: found 70000; allowed: a whole number from 0 to 65535"),
        ("driver: {port: '1'}", "driver.port: found the string '1'; allowed: a whole number from 0 to 65535"),
        ("driver: {port: true}", "driver.port: found true; allowed: a whole number"),
        ("driver: {port: [1]}", "driver.port: found a list; allowed: a whole number"),
        ("driver: 7", "driver: found 7; allowed: a section of settings"),
        ("driver: {port: 29015}", "cluster.port: found 29015; allowed: .*driver.port"),
        ("http: {enabled: 'on'}", "http.enabled: found the string 'on'; allowed: true or false"),
        ("logging: {level: loud}", "logging.level: found the string 'loud'; allowed: debug, info, warning or error"),
        ("writes: {durability: none}", "writes.durability: found the string 'none'; allowed: hard or soft"),
        (
            "storage: {cache_bytes: big}",
            "storage.cache_bytes: found the string 'big'; allowed: a whole number from 8388608",
        ),
        ("storage: {cache_bytes: 1000}", "found 1000; allowed: a whole number from 8388608 to 70368744177664"),
        ("storage: {cache_bytes: [auto]}", "storage.cache_bytes: found a list; allowed: a whole number from"),
        ("storage: {compression: auto}", "storage.compression: found the string 'auto'; allowed: lz4 or zstd"),
        ("server: {data_dir: ''}", "server.data_dir: found the string ''"),
        ("server: {name: 5}", "server.name: found 5"),
        ("driver: {tls: {certificate_file: a}}", "driver.tls.key_file: found nothing; allowed: a file"),
        ("driver: {tls: {ca_file: a}}", "driver.tls.ca_file: found 'a'"),
        (
            "driver: {tls: {certificate_file: /no/a, key_file: /no/b}}",
            "driver.tls.certificate_file: found '/no/a'; allowed: a file that exists",
        ),
        ("admin: {initial_password: a, initial_password_file: b}", "are both set; set only one of them"),
        (
            "server: {readers: some}",
            "server.readers: found the string 'some'; allowed: a whole number from 0 to 256 or auto",
        ),
        ("http: {hosts: [1]}", "http.hosts: found a list"),
        ("http: {hosts: 'https://db.example.org'}", "allowed: names such as db.example.org, without https:// and port"),
        ("http: {hosts: ['db.example.org:8080']}", "http.hosts: found 'db.example.org:8080'; allowed: names such as"),
        ("http: {path: 'a b'}", "http.path: found 'a b'; allowed: a path such as /db"),
        ("http: {path: /../x}", "http.path: found '/../x'; allowed: a path such as /db"),
        ("cluster: {peers: 'a, b'}", "cluster.secret_file: found nothing"),
        ("cluster: {peers: [a], secret_file: s}", "cluster.peers: found a"),
        ("cluster: {peers: 'a, a', secret_file: s}", "cluster.peers: found a, a"),
        ("cluster: {peers: 'a, tcp://b', secret_file: s}", "found 'tcp://b'; allowed: names such as db1"),
        ("cluster: {peers: 'a, b', secret_file: s, port: 0}", "cluster.port: found 0"),
        (
            "server: {name: '${HOST}'}",
            "server.name: found the string '${HOST}'; allowed: .*variables",
        ),
        ("server: {name: 'db-{{ number }}'}", "allowed: .*variables"),
        ("server: {name: <host>}", "allowed: .*variables"),
        ("server: {data_dir: $HOME/data}", "server.data_dir: found the string '$HOME/data'; allowed: .*variables"),
        ("logging: {file: '/no/$NAME.log'}", "logging.file: found"),
        ("admin: {initial_password: '${PASSWORD}'}", "a value that is not shown; allowed: .*variables"),
        ("- 1", "a list"),
        ("driver: {port: 1, port: 2}", "`port`"),
        ("driver: {port: 1", "is not valid YAML"),
        ("!!python/object:os.system {}", "is not valid YAML"),
    ],
)
def test_error_names_setting_and_allowed_values(tmp_path, text, expected_text):
    with pytest.raises(BadSetting) as caught:
        load(write(tmp_path, text))
    assert re.search(".*".join(map(re.escape, expected_text.split(".*"))), str(caught.value))


@pytest.mark.parametrize("value", ["auto", 8 << 20])
def test_a_setting_may_be_a_number_or_a_word(tmp_path, value):
    assert load(write(tmp_path, f"storage: {{cache_bytes: {value}}}\n")).storage.cache_bytes == value


def test_all_errors_are_reported_together():
    with pytest.raises(BadSetting) as caught:
        load(None, {"driver.port": -1, "log.colour": 1, "limits.connections": 0})
    assert len(str(caught.value).splitlines()) == 3


def test_unreadable_file_is_named_in_error(tmp_path):
    with pytest.raises(BadSetting, match="No such file"):
        load(tmp_path / "absent.yaml")
    binary = tmp_path / "binary.yaml"
    binary.write_bytes(b"driver:\n  address: \xe9\n")
    with pytest.raises(BadSetting, match="line 2 is not UTF-8"):
        load(binary)


def test_a_file_in_utf_16(tmp_path):
    path = tmp_path / "windows.yaml"
    path.write_bytes("server: {name: Köln}\n".encode("utf-16"))
    assert load(path).server.name == "Köln"


def test_a_password_is_never_shown():
    with pytest.raises(BadSetting) as caught:
        load(None, {"admin.initial_password": 90210})
    assert "90210" not in str(caught.value)
    assert "correct horse" not in repr(load(None, {"admin.initial_password": "correct horse"}))


def test_literal_dollar_sign_is_allowed(monkeypatch, tmp_path):
    assert load(None, {"admin.initial_password": "$HOME<b>"}).admin.initial_password == "$HOME<b>"
    assert load(None, {"server.name": "a$b"}).server.name == "a$b"
    monkeypatch.chdir(tmp_path)
    (tmp_path / "$HOME").mkdir()
    assert load(None, {"server.data_dir": "$HOME"}).server.data_dir == "$HOME"


@pytest.mark.slow
@given(st.recursive(st.none() | st.booleans() | st.integers() | st.text() | st.floats(), lambda inner: st.lists(inner)))
def test_any_value_is_accepted_or_rejected_by_name(value):
    try:
        settings = load(None, {"limits.array_limit": value})
    except BadSetting as error:
        assert str(error).startswith("limits.array_limit: found")
    else:
        assert value is None or settings.limits.array_limit == value


@pytest.mark.parametrize(
    ("text", "hosts"),
    [
        ("[db.example.org, '*.example.com']", ("db.example.org", "*.example.com")),
        ("'db.example.org, localhost'", ("db.example.org", "localhost")),
        ("", ()),
        ("''", ()),
    ],
)
def test_list_of_strings(tmp_path, text, hosts):
    assert load(write(tmp_path, f"http: {{hosts: {text}}}\n")).http.hosts == hosts


def test_a_list_of_sections(tmp_path):
    settings = load(write(tmp_path, "sources: [{url: 'rethinkdb://db1', only: shop}]\n"))
    assert [(source.url, source.only, source.max_bytes_per_second) for source in settings.sources] == [
        ("rethinkdb://db1", "shop", 0)
    ]
    for text, expected_text in (
        ("sources: 1\n", "sources: found 1; allowed: a list of sections"),
        ("sources: [{url: 1}]\n", r"sources\[0\].url: found 1"),
        ("sources: [{}, {address: a}]\n", r"sources\[1\].address: no such setting"),
    ):
        with pytest.raises(BadSetting, match=expected_text):
            load(write(tmp_path, text))


FILE_SETTINGS = [name for name in names(Settings) if name.endswith(("file", "data_dir"))]


@pytest.mark.parametrize("name", FILE_SETTINGS)
def test_tilde_in_path_is_expanded(monkeypatch, tmp_path, name):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "x").touch()
    section = name.rpartition(".")[0]
    given = {name: "~/x", "bootstrap.vault": "file:///v"}
    if section.endswith("tls"):
        given |= {f"{section}.{other}_file": "~/x" for other in ("certificate", "key")}
    found = load(None, given)
    for part in name.split("."):
        found = getattr(found, part)
    assert found == f"{tmp_path}/x"


def test_tilde_in_source_paths_is_expanded(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    [source] = load(write(tmp_path, "sources: [{password_file: ~/a, tls_ca_file: ~/b}]\n")).sources
    assert (source.password_file, source.tls_ca_file) == (f"{tmp_path}/a", f"{tmp_path}/b")


def test_existing_data_in_literal_tilde_directory_is_detected(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    before = tmp_path / "~" / "data"
    before.mkdir(parents=True)
    (before / "identity.json").touch()
    with pytest.raises(BadSetting, match=f"mv '{before}' '{tmp_path}/home/data'"):
        load(None, {"server.data_dir": "~/data"})
    (tmp_path / "home").mkdir()
    before.rename(tmp_path / "home" / "data")
    assert load(None, {"server.data_dir": "~/data"}).server.data_dir == f"{tmp_path}/home/data"


def test_deep_nesting_is_refused_before_the_rest_is_scanned(tmp_path):
    (path := tmp_path / "deep.yaml").write_text("[" * 60 + "@")
    with pytest.raises(BadSetting, match="nested too deeply"):
        load(path)
