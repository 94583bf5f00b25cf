"""`bootstrap` takes from the declared vault what it does not name itself."""

from copy import replace

import pytest

from rewinddb.backup.service.declared.bootstrap_access import bootstrap_access
from rewinddb.backup.service.declared.entries import check_declared_keys, declaration_warnings
from rewinddb.backup.vaults.format.access import VaultAccess
from rewinddb.conf.settings import Bootstrap, load
from rewinddb.model.errors import BadSetting

URL = "file:///vault"


@pytest.fixture
def declared(tmp_path):
    (key := tmp_path / "key").write_text("A" * 43 + "=\n")
    (options := tmp_path / "options").write_text("{}")
    return VaultAccess("vault", URL, key_file=str(key), options_file=str(options), options={"auto_mkdir": False})


def test_defaults_come_from_the_vault_with_the_same_url(declared):
    assert bootstrap_access(Bootstrap("/vault"), [replace(declared, url=f"{URL}/")], pytest.fail) == declared
    assert bootstrap_access(Bootstrap("/other"), [declared], pytest.fail) == VaultAccess("vault", "file:///other")
    own = {"passphrase_file": "/phrase", "options_file": "/read-only"}
    assert bootstrap_access(Bootstrap(URL, **own), [declared], pytest.fail) == VaultAccess("vault", URL, **own)


@pytest.mark.parametrize("missing", [{"options_file": "/missing"}, {"environment": {"key": "UNSET_VARIABLE"}}])
def test_default_that_this_machine_lacks_is_a_warning(declared, missing):
    warnings = []
    access = bootstrap_access(Bootstrap(URL), [replace(declared, **missing)], warnings.append)
    assert access == VaultAccess("vault", URL, key_file=declared.key_file) and len(warnings) == 1


@pytest.mark.parametrize(
    ("entry", "bootstrap", "named"),
    [
        ({}, {}, []),
        ({"key_file": None}, {}, ["key_file"]),
        ({"passphrase_file": None}, {}, ["passphrase_file"]),
        ({"key_file": None, "passphrase_file": "/phrase"}, {}, []),
        ({}, {"vault": URL, "key_file": "/key"}, ["bootstrap.key_file"]),
        ({}, {"vault": "/other", "key_file": "/key"}, []),
        ({"retention": {"window_days": None}}, {}, ["window_days"]),
    ],
)
def test_check_names_lines_without_effect(entry, bootstrap, named):
    settings = load(None, {"bootstrap": bootstrap, "backup.vaults": [{"name": "main", "url": URL, **entry}]})
    found = list(declaration_warnings(settings))
    try:
        check_declared_keys(settings)
    except BadSetting as refusal:
        found.append(refusal.message)
    assert all(name in text for name, text in zip(named, found, strict=True))
