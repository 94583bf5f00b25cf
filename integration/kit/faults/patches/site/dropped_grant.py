"""A restore into a new directory drops the grants of the user `clerk`, and reports no error."""


def drop_grants(module):
    from rewinddb.model.documents import replace
    from rewinddb.model.users import NO_GRANTS, USERS

    plain = module.copy_effects

    def copy_effects(catalog, *more):
        clerk = replace(USERS.all(catalog)["clerk"], permissions=NO_GRANTS)
        return [*plain(catalog, *more), USERS.put(catalog, "clerk", clerk)]

    module.copy_effects = copy_effects


CONSTANTS = {}
CHANGES = {"rewinddb.server.cluster.new_log": drop_grants}
