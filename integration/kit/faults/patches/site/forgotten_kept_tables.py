"""A partial backup leaves out the kept tables, and reports no error."""


def leave_out(module):
    plain = module.selected_tables

    def selected_tables(catalog, selection):
        return [table for table in plain(catalog, selection) if not (selection and table.table_id in catalog.kept)]

    module.selected_tables = selected_tables


CONSTANTS = {}
CHANGES = {"rewinddb.backup.images.capture": leave_out}
