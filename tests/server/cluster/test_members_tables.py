"""Queries on the system tables `members` and `invitations`."""

from copy import replace
from types import SimpleNamespace

import pytest
from rethinkdb import r

from rewinddb.consensus.messages import ConfState
from rewinddb.model.errors import ReqlPermissionError
from rewinddb.server.cluster.health import Quorum
from rewinddb.server.cluster.invitations import MAX_INVITATIONS, invitations_table
from rewinddb.server.cluster.join_protocol import decode_token, invitation_key
from rewinddb.server.cluster.members import LEARNER, REMOVED, VOTER, Member, read_member_documents, role_of
from rewinddb.server.cluster.members_tables import members_table
from tests.reql.conftest import SmallWorld
from tests.user_documents import user_effect

KEY = "ab" * 32


class FakeCluster:
    """A cluster as seen by member 1, its leader. `reconcile` applies the desired roles."""

    cluster_id = "c"
    member_id = 1
    links = SimpleNamespace(link_problem=lambda member_id: "")

    def __init__(self, world):
        self.world = world
        self.conf = ConfState(voters=(1, 2, 3))
        self.leader_id = 1
        self.silent = set()
        self.is_stuck = False

    def active(self):
        return [member for member in (*self.conf.voters, *self.conf.learners) if member not in self.silent]

    def status_of(self, member_id):
        return None

    def last_heard_ms(self, member_id):
        return None

    def member_status_fields(self, member):
        return {"quorum": Quorum("available", 3, 3, 2, 1), "health": "ok"}

    def transfer_to(self, member_id):
        self.leader_id = member_id

    def reconcile(self):
        if self.is_stuck:
            return
        voters, learners = [], []
        for member in read_member_documents(self.world.machine.catalog, "c").values():
            if member.wanted != REMOVED:
                (voters if member.wanted == VOTER else learners).append(member.member_id)
        self.conf = ConfState(tuple(voters), tuple(learners))


@pytest.fixture
def world():
    world = SmallWorld()
    world.group = FakeCluster(world)
    world.system.add(members_table(world.group), invitations_table(world.group))
    for number in (1, 2, 3):
        world.apply(Member(number, "c", f"server-{number}", f"s{number}", f"h:{number}").effect())
    return world


MEMBERS = r.db("rethinkdb").table("members")
INVITATIONS = r.db("rethinkdb").table("invitations")


def member(world, number):
    return read_member_documents(world.machine.catalog, "c")[number]


def test_rows_show_roles(world):
    world.apply(replace(member(world, 3), wanted=LEARNER).effect())
    world.group.reconcile()
    rows = world.run(MEMBERS.order_by("id").pluck("id", "name", "role", "wanted", "is_leader"))
    assert [tuple(row.values()) for row in rows] == [
        (1, True, "s1", "voter", "voter"),
        (2, False, "s2", "voter", "voter"),
        (3, False, "s3", "learner", "learner"),
    ]
    assert world.run(r.db("rethinkdb").table_list().contains("members")) is False


def test_delete_removes_the_member(world):
    assert world.run(MEMBERS.get(3).delete())["deleted"] == 1
    assert member(world, 3).is_removed
    assert not role_of(3, world.group.conf)
    assert world.run(MEMBERS.count()) == 2


def test_removal_that_loses_quorum_is_refused(world):
    world.group.silent = {2}
    refused = world.run(MEMBERS.get(3).delete())
    assert "cannot be removed now" in refused["first_error"]
    assert not member(world, 3).is_removed
    assert world.run(MEMBERS.get(2).delete())["deleted"] == 1


def test_slow_change_is_reported_as_pending(world):
    world.group.is_stuck = True
    answer = world.run(MEMBERS.get(3).delete())
    assert "rewinddb status" in answer["first_error"]
    assert member(world, 3).is_removed


def test_promote_and_demote(world):
    assert world.run(MEMBERS.get(3).update({"wanted": "learner"}))["replaced"] == 1
    assert role_of(3, world.group.conf) == LEARNER
    assert world.run(MEMBERS.get(3).update({"wanted": "voter"}))["replaced"] == 1
    assert role_of(3, world.group.conf) == VOTER


def test_leadership_transfer(world):
    assert world.run(MEMBERS.get(2).update({"is_leader": True}))["errors"] == 0
    assert world.group.leader_id == 2


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"is_leader": False, "wanted": "voter"}, "`is_leader`"),
        ({"wanted": "king"}, "delete its row"),
        ({"name": "x"}, "Only `wanted` and `is_leader`"),
        ({"address": "a:1", "wanted": "learner"}, "together"),
    ],
)
def test_other_changes_are_refused(world, change, reason):
    world.group.leader_id = 3 if "is_leader" in change else 1
    assert reason in world.run(MEMBERS.get(3).update(change))["first_error"]


def test_unreachable_member_or_learner_cannot_lead(world):
    world.group.silent = {2}
    assert "cannot be reached" in world.run(MEMBERS.get(2).update({"is_leader": True}))["first_error"]
    world.group.silent = set()
    world.run(MEMBERS.get(3).update({"wanted": "learner"}))
    assert "Member 3" in world.run(MEMBERS.get(3).update({"is_leader": True}))["first_error"]


def test_member_updates_its_address(world):
    reported = {"address": "new:1", "version": "2", "features": ["f"], "about": {"pid": 1}}
    assert world.run(MEMBERS.get(2).update(reported))["replaced"] == 1
    assert (member(world, 2).address, member(world, 2).features) == ("new:1", ("f",))


def invite(world, name="inv", **more):
    return world.run(INVITATIONS.insert({"id": name, "key": KEY, **more}))


JOINING = {"invitation": "inv", "server_id": "server-4", "name": "s1", "address": "h:4", "version": "1", "features": []}


def test_invitation_is_single_use(world):
    assert "member invite" in world.run(MEMBERS.insert(JOINING))["first_error"]
    assert invite(world)["inserted"] == 1
    answer = world.run(MEMBERS.insert(JOINING, return_changes=True))
    row = answer["changes"][0]["new_val"]
    assert (row["id"], row["name"], row["wanted"]) == (4, "s1_4", "voter")
    # The same server may retry; another one may not.
    again = world.run(MEMBERS.insert(JOINING, return_changes=True))
    assert again["changes"][0]["new_val"]["id"] == 4
    other = world.run(MEMBERS.insert({**JOINING, "server_id": "server-5"}))
    assert "used by another server" in other["first_error"]
    assert world.run(INVITATIONS.get("inv")["used_by"]) == "server-4"


def test_removed_server_cannot_rejoin(world):
    invite(world)
    world.run(MEMBERS.insert(JOINING))
    world.run(MEMBERS.get(4).delete())
    assert "was removed" in world.run(MEMBERS.insert(JOINING))["first_error"]
    invite(world, "other")
    world.run(MEMBERS.insert({**JOINING, "invitation": "other", "server_id": "server-6"}))
    assert member(world, 5).server_id == "server-6"


def test_learner_invitation_adds_a_learner(world):
    invite(world, learner=True)
    world.run(MEMBERS.insert(JOINING))
    assert role_of(4, world.group.conf) == LEARNER


def test_invitation_key_is_never_shown(world):
    invite(world)
    assert KEY not in str(world.run(INVITATIONS))
    assert set(world.run(INVITATIONS.get("inv"))) == {"id", "ends", "learner", "used_by"}


def test_invitation_without_a_key_returns_a_token(world):
    answer = world.run(INVITATIONS.insert({"hours": 2}, return_changes=True))
    [change] = answer["changes"]
    invitation = decode_token(change["new_val"]["token"])
    assert invitation.invitation_id == answer["generated_keys"][0]
    assert set(invitation.addresses) == {
        one.address for one in read_member_documents(world.data.catalog, world.group.cluster_id).values()
    }
    kept = world.data.catalog.documents("invitations")[invitation.invitation_id]
    assert invitation_key(invitation.secret).hex() in str(kept) and invitation.secret.hex() not in str(kept)
    assert "token" not in str(world.run(INVITATIONS))


@pytest.mark.parametrize(
    "wrong",
    [{"key": "short"}, {"key": 5}, {"hours": 0}, {"hours": 1e9}, {"hours": "x"}, {"learner": 1}, {"more": 1}],
)
def test_invalid_invitation_is_refused(world, wrong):
    assert invite(world, **wrong)["errors"] == 1


@pytest.mark.slow
def test_invitations_are_limited_and_expire(world):
    for number in range(MAX_INVITATIONS):
        assert invite(world, f"i{number}", hours=1)["inserted"] == 1
    assert str(MAX_INVITATIONS) in invite(world, "more")["first_error"]
    world.now_s = lambda: 1_000_000.0 + 3601
    assert invite(world, "more")["inserted"] == 1
    assert world.run(INVITATIONS.count()) == 1
    assert world.run(INVITATIONS.get("more").delete())["deleted"] == 1


def test_only_admin_sees_members_and_invitations(world):
    world.user = "bob"
    world.apply(user_effect("bob"))
    for table in (MEMBERS, INVITATIONS):
        with pytest.raises(ReqlPermissionError):
            world.run(table)


def test_rename_needs_a_unique_name(world):
    assert world.run(MEMBERS.get(2).update({"started_as": "new"}))["replaced"] == 1
    assert member(world, 2).name == "new" and member(world, 2).first_name == "s2"
    assert "already exists" in world.run(MEMBERS.get(2).update({"started_as": "s3"}))["first_error"]
    assert "letters" in world.run(MEMBERS.get(2).update({"started_as": "a b"}))["first_error"]
    assert member(world, 2).name == "new"
