"""Releases all kept tables just before the last entry of a restore, as a shortage of space may."""


def release_first(module):
    from rewinddb.model.kept_tables import release_effects

    plain = module.TableRestore.publish

    def publish(self, row):
        self.data.change_catalog(lambda catalog, allocate_id: (release_effects(catalog), None))
        return plain(self, row)

    module.TableRestore.publish = publish


CONSTANTS = {}
CHANGES = {"rewinddb.history.restore.writing": release_first}
