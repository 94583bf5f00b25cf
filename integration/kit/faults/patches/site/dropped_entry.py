"""The archiver drops the effects of each entry that contains the word "dropped", and reports no error."""


def drop_entries(module):
    seal = module.seal_records

    def seal_records(vault, cluster_id, records, *more):
        kept = [one._replace(payload=b"") if b"dropped" in one.payload else one for one in records]
        return seal(vault, cluster_id, kept, *more)

    module.seal_records = seal_records


CONSTANTS = {}
CHANGES = {"rewinddb.backup.vaults.archiving.shipping": drop_entries}
