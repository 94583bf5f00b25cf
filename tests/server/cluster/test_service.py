"""The Raft configuration of a server."""

from rewinddb.conf.settings import Settings
from rewinddb.consensus.messages import Entry, Kind
from rewinddb.server.cluster.service import MAX_INFLIGHT_BYTES, MAX_MESSAGE_BYTES, raft_config
from tests.consensus.single_member import SingleMember


def test_inflight_bytes_to_a_lagging_member_are_bounded():
    config, _ = raft_config(Settings(), 1)
    leader = SingleMember(config=config, pre_vote=False)
    leader.storage.append([Entry(index, 1, data=bytes(1000)) for index in range(1, 5001)])
    leader.restart()
    leader.lead(2)
    leader.acknowledge([3])
    leader.deliver(Kind.APPEND_REPLY, 2, 2, index=5000, reject=True)
    sent = leader.deliver(Kind.APPEND_REPLY, 2, 2, index=1)
    to_late = [message for message in sent if message.to == 2 and message.entries]
    assert len(to_late) > 1, "several at once, so that the link is never idle"
    sizes = [sum(len(entry.data) for entry in message.entries) for message in to_late]
    assert max(sizes) <= MAX_MESSAGE_BYTES
    assert sum(sizes) <= MAX_INFLIGHT_BYTES + MAX_MESSAGE_BYTES
    last = to_late[0].entries[-1].index
    more = [message for message in leader.deliver(Kind.APPEND_REPLY, 2, 2, index=last) if message.entries]
    assert [message.to for message in more] == [2], "the next one once the first has arrived"
