"""Which positions a cluster's list of stretches accepts."""

from rewinddb.model.catalog import Catalog
from rewinddb.model.log.stretches import STRETCHES, Stretch, StretchList, beginning_effects, inheriting_effects


def elect(catalog, cluster_id, first_index, retained_index=1):
    stretch = Stretch(cluster_id=cluster_id, first_index=first_index)
    for effect in beginning_effects(catalog, f"{cluster_id}{first_index}", stretch, retained_index):
        catalog.apply(effect)


def promote(catalog, predecessor, successor, fork_index):
    for effect in inheriting_effects(catalog, predecessor, successor, fork_index):
        catalog.apply(effect)
    elect(catalog, successor, fork_index + 2, fork_index + 1)


def names(catalog, cluster_id, *indexes):
    return list(map(StretchList(catalog, cluster_id).name_for, indexes))


def test_successors_keep_stretches_up_to_each_fork_until_their_own_log_is_trimmed():
    catalog = Catalog()
    elect(catalog, "a", 1)
    elect(catalog, "a", 10)
    promote(catalog, "a", "b", 20)
    promote(catalog, "b", "c", 30)
    elect(catalog, "c", 40, retained_index=31)
    assert names(catalog, "c", 9, 10, 20, 21, 30, 31, 39, 40) == ["a1", "a10", "a10", "", "b22", "", "c32", "c40"]
    elect(catalog, "c", 50, retained_index=40)
    assert names(catalog, "c", 39) == ["c32"]
    elect(catalog, "c", 60, retained_index=41)
    assert set(STRETCHES.all(catalog)) == {"c40", "c50", "c60"}


def test_copy_accepts_no_position_of_its_original():
    catalog = Catalog()
    elect(catalog, "a", 1)
    elect(catalog, "b", 10)
    assert names(catalog, "b", 5, 10) == ["", "b10"]
    elect(catalog, "b", 20)
    assert set(STRETCHES.all(catalog)) == {"b10", "b20"}
