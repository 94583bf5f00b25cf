"""Refuses the gated features (`model/features`) while the data may still pass to a server that lacks them.

That is an older member, which may become the leader, or the RethinkDB cluster to which a cutover can be rolled back.
"""

from __future__ import annotations

from collections.abc import Iterator

from rewinddb.conf.settings import Features
from rewinddb.migration.replication.ownership import OWNED, ROLLING_BACK, is_in_state
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.features import GATED_FEATURES, JOB_FEATURES
from rewinddb.model.features_in_use import features_in_use
from rewinddb.model.issue import Issue
from rewinddb.server.cluster.members import current_members


class FeatureGate:
    """The gate of the member `member_id`. It depends only on the applied catalog, so all members agree."""

    def __init__(self, settings: Features, catalog: Catalog, cluster_id: str, member_id: int) -> None:
        self._settings = settings
        self._catalog = catalog
        self._cluster_id = cluster_id
        self._member_id = member_id
        self._allowed_at: dict[str, int] = {}  # the catalog revision at which a feature was last allowed

    def require(self, feature: str) -> None:
        """Raises ReqlOpFailedError with the reason unless the feature may be used now."""
        if self._allowed_at.get(feature) == self._catalog.revision:
            return
        if feature in JOB_FEATURES:
            if names := self._members_without(feature):
                raise ReqlOpFailedError(
                    f"Cannot use {feature} while the cluster has members of an older version: {', '.join(names)}.  "
                    "They could resume the job without that option. Upgrade or remove them."
                )
            return
        if not self._settings.allow_with_older_members and (names := self._members_without(feature)):
            raise ReqlOpFailedError(
                f"Cannot use {feature} while the cluster has members of an older version: {', '.join(names)}.  "
                "Upgrade or remove them, or set `features.allow_with_older_members`."
            )
        if not self._settings.allow_during_cutover and is_in_state(self._catalog, OWNED, ROLLING_BACK):
            raise ReqlOpFailedError(
                f"Cannot use {feature} while the cutover can be rolled back, because RethinkDB does not support that.  "
                "Run `rewinddb cutover --finish`, or set `features.allow_during_cutover`."
            )
        self._allowed_at[feature] = self._catalog.revision

    def issues(self, catalog: Catalog, identifier_format: str) -> Iterator[Issue]:
        """Reports members that were downgraded while a feature is in use. Unlike a join, that cannot be refused."""
        for feature in self._required_features():
            if names := self._members_without(feature):
                text = (
                    f"The cluster uses {feature}, which these members would ignore as the leader, because their "
                    f"version is older: {', '.join(names)}. Upgrade or remove them."
                )
                yield Issue.critical("older_members", feature, text, {"feature": feature, "servers": names})

    def leader_issues(self, leader_id: int | None) -> Iterator[Issue]:
        """Reports a downgraded leader. It answers `current_issues` without `issues`, but lists those of followers."""
        leader = current_members(self._catalog, self._cluster_id).get(leader_id or 0)
        if leader is None or leader_id == self._member_id:
            return
        for feature in self._required_features():
            if feature not in leader.features:
                text = f"The leader {leader.name} ignores {feature}, because its version is older. Upgrade or stop it."
                yield Issue.critical("older_members", feature, text, {"feature": feature, "servers": [leader.name]})

    def _required_features(self) -> list[str]:
        """The features in use, or none if all members have all of them, which is much cheaper to find out."""
        members = current_members(self._catalog, self._cluster_id).values()
        if self._settings.allow_with_older_members or all({*one.features} >= {*GATED_FEATURES} for one in members):
            return []
        return features_in_use(self._catalog)

    def _members_without(self, feature: str) -> list[str]:
        """Ignores this member, whose document is outdated for a moment after an upgrade."""
        members = current_members(self._catalog, self._cluster_id).values()
        return [one.name for one in members if one.member_id != self._member_id and feature not in one.features]
