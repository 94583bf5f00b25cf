"""A group of nodes with an elected leader."""

from tests.consensus.manual_reactor import Links, Member


class Group:
    """Three members, the first elected."""

    def __init__(self, reactor, **options):
        self.reactor = reactor
        self.links = Links(reactor)
        self.members = [Member(reactor, number, (1, 2, 3), self.links, **options) for number in (1, 2, 3)]
        self.elect(self.members[0])

    def elect(self, member):
        while not member.node.can_serve:
            self.reactor.advance(0.1)
            if self.leader is None:
                member.node._guard(member.node.core.campaign)
            elif not member.node.is_leader:
                self.leader.node.transfer_leadership(member.id)
        self.reactor.advance(0.3)

    @property
    def leader(self):
        return next((member for member in self.members if member.node.is_leader), None)
