"""Finds the gated features (`model/features`) on which the stored data depends."""

from __future__ import annotations

from rewinddb.model.catalog import Catalog
from rewinddb.model.constraints import constrained_tables
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.features import ERASURE, GATED_FEATURES, HISTORY_PERMISSION
from rewinddb.model.table_definition import TableDefinition
from rewinddb.model.users import HISTORY, USERS


def features_in_use(catalog: Catalog) -> list[str]:
    return catalog.derived(_features_in_use)


def _features_in_use(catalog: Catalog) -> list[str]:
    used = {one for table in constrained_tables(catalog) for one in TableDefinition.of(table).features}
    if catalog.documents(ERASURE_LIST.name):
        used.add(ERASURE)
    if any(user.permissions.denies_anywhere(HISTORY) for user in USERS.all(catalog).values()):
        used.add(HISTORY_PERMISSION)
    return [feature for feature in GATED_FEATURES if feature in used]
