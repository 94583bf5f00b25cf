"""A bug for the model to find: a slow restore does not notice the writes to a table that it leaves in place."""


def skip_last_check(module):
    plain = module.TableRestore.publish

    def publish(self, row):
        module.pause(self.fibers, 0.3)
        return plain(self, row)

    module.TableRestore.publish = publish
    module.StoredTables.check_writes = lambda self, unapplied: None


CONSTANTS = {}
CHANGES = {"rewinddb.history.restore.writing": skip_last_check}
