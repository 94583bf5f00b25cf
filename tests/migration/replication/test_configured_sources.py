"""What the settings say of a source goes where they say something new."""

import pytest

from rewinddb.conf.settings import Source
from rewinddb.migration.replication.configured_sources import apply_settings, configured_sources

URL = "rethinkdb://admin@db1"


def configured(**fields):
    [document] = configured_sources([Source(**{"url": URL, **fields})])
    return document


def test_a_start_with_changed_settings_changes_only_what_they_say_anew():
    document = {**configured(only="shop"), "databases": ["some"], "max_bytes_per_second": 5}  # which a driver has set
    changed = apply_settings(document, configured(only="shop, logs", url="rethinkdb://admin@db2"))
    assert changed == {
        **document,
        "url": "rethinkdb://admin@db2",
        "only": ["shop", "logs"],
        "configured": changed["configured"],
    }
    assert apply_settings(changed, configured(only="shop, logs", url="rethinkdb://admin@db2")) == changed


@pytest.mark.parametrize(("url", "is_same"), [(URL, True), ("rethinkdb://admin@others", False)])
def test_a_source_that_a_driver_added_stays_as_it_is(url, is_same):
    document = {"id": "main", "url": URL, "only": ["shop"]}
    changed = apply_settings(document, configured(url=url))
    assert (changed is not None) == is_same
    assert changed is None or changed["only"] == ["shop"]


def test_a_setting_that_the_version_before_did_not_have_counts():
    document = configured()
    del document["configured"]["full_speed"]
    assert apply_settings(document, configured(full_speed=True))["full_speed"]
