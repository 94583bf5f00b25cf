"""Monitoring data that members broadcast every second."""

from types import SimpleNamespace

from rewinddb.server.cluster.member_status import STATUS_TTL_S
from rewinddb.server.cluster.shared_status import SharedStatus


class Net:
    """Members that deliver messages to each other."""

    def __init__(self):
        self.now_s = 10.0
        self.hear = {}

    def join(self, member_id):
        return SharedStatus(
            SimpleNamespace(
                member_id=member_id,
                members=dict.fromkeys((1, 2, 3)),
                add_handler=lambda kind, hear: self.hear.update({member_id: hear}),
                send=lambda member, message: member in self.hear and not self.hear[member](member_id, message),
            ),
            lambda: self.now_s,
        )


def test_values_reach_all_members_and_expire():
    net = Net()
    one, two = net.join(1), net.join(2)
    news = {"full": ["disk"]}
    one.publish("issues", lambda: news)
    one.tick()
    assert two.of(1, "issues") == news
    assert two.of(1, "weather") is None and two.of(3, "issues") is None and one.of(2, "issues") is None
    net.now_s += STATUS_TTL_S + 1
    assert two.of(1, "issues") is None
