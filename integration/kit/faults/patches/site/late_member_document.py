"""A founding member's own document takes a second to commit."""


def delay_proposals(module):
    from twisted.internet.task import deferLater

    plain = module.Cluster.__init__

    def init(cluster, *arguments, propose, reactor, **options):
        def propose_later(effects):
            return deferLater(reactor, 1.0, propose, effects)

        plain(cluster, *arguments, propose=propose_later, reactor=reactor, **options)

    module.Cluster.__init__ = init


CONSTANTS = {}
CHANGES = {"rewinddb.server.cluster.cluster": delay_proposals}
