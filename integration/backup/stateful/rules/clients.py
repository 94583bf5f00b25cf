"""What applications and administrators do all day: writes, renames, drops, grants and write hooks."""

from rethinkdb import r
from rethinkdb.errors import ReqlPermissionError

from integration.backup.stateful.machine import ACCESS_LEVELS, Machine, reql_table, step
from integration.backup.stateful.operations import KEYS, REPEATABLE, bursts, to_reql
from integration.backup.stateful.oracle import ADMIN, USERS, Query, Table, require

NAMES = ("t", "u", "v")  # few, so that different tables get the same name in turn
MAX_TABLES = 5
TAGS = ({}, {}, {"request": "a"}, {"request": "b", "user": "ann"}, {"request": "a", "user": '"zoë"'})


class ClientRules(Machine):
    @step(weight=6)
    def write(self):
        user, keys = self.choose_writer()
        table = self.choose_table()
        for operation in self.draw(bursts):
            self.run_write(user, table, keys, operation)
            if self.choose([False, False, False, True]):
                (user, keys), table = self.choose_writer(), self.choose_table()

    @step()
    def write_for_several_tenants(self):
        """The same statement, as one application sends it for different rows and databases."""
        user, operation = self.choose(USERS), self.choose(REPEATABLE)
        for _ in range(self.choose([3, 4, 5])):
            self.run_write(user, self.choose(self.model.tables), (self.choose(KEYS),), operation)

    def choose_writer(self):
        return self.choose([USERS[0], *USERS, ADMIN]), self.choose([KEYS[:1], KEYS[:1], KEYS, KEYS[1:]])

    def run_write(self, user, table, keys, operation, **options):
        if tags := self.choose(TAGS):
            options["tags"] = tags
        self.log(f"{user}: {operation.text} in {table}, keys {keys} {options or ''}".strip())
        permissions = self.model.permissions(user, table)
        try:
            self.server.run(to_reql(operation, r.table(table.name), keys), user, db=table.database, **options)
        except ReqlPermissionError:
            require(not {"read", "write"} <= permissions, "permission-lost", f"{user} could not write {table}")
            return
        query = Query(user, tags=tags)
        for key in keys:
            row = table.rows.get(key)
            if "write" in permissions and (row is None or not table.is_append_only):
                table.write(query, key, operation.apply(key, row))
        if query.writes:
            self.commit(query)

    def free_names(self, database):
        return [name for name in NAMES if self.model.table_named(f"{database}.{name}") is None]

    @step(when=lambda self: len(self.model.tables) < MAX_TABLES)
    def create_table(self):
        database = self.choose(self.model.databases)
        table = Table(database, self.choose([*self.free_names(database), self.new_name("t")]))
        self.log(f"create {table}")
        self.server.run(r.db(database).table_create(table.name))
        self.model.all_tables.append(table)
        self.commit()

    @step()
    def rename_table(self):
        table = self.choose_table()
        name = self.choose([*self.free_names(table.database), self.new_name("t")])
        self.log(f"rename {table} to {name}")
        self.server.run(reql_table(table.full_name).config().update({"name": name}))
        table.former_names.add(table.full_name)
        table.name = name
        self.commit()

    @step(when=lambda self: len(self.model.tables) > 1)
    def drop_table(self):
        table = self.choose(self.model.tables)
        self.log(f"drop {table}")
        self.server.run(r.db(table.database).table_drop(table.name))
        self.model.note_drop(table)
        table.is_dropped = True
        self.commit()

    @step(weight=2)
    def grant(self):
        user, table, level = self.choose(USERS), self.choose_table(), self.choose(reversed(ACCESS_LEVELS))
        if self.choose(["table", "table", "database"]) == "table":
            self.log(f"grant {level} on {table} to {user}")
            self.server.run(reql_table(table.full_name).grant(user, ACCESS_LEVELS[level]))
            table.grants[user] = ACCESS_LEVELS[level]
        else:
            self.log(f"grant {level} on {table.database} to {user}")
            self.server.run(r.db(table.database).grant(user, ACCESS_LEVELS[level]))
            self.model.database_grants[user, table.database] = ACCESS_LEVELS[level]
        self.commit()

    @step()
    def toggle_write_hook(self):
        self.toggle_hook_of(self.choose_table())

    def toggle_hook_of(self, table):
        table.is_append_only = not table.is_append_only
        self.log(f"{'set' if table.is_append_only else 'remove'} the append-only hook of {table}")
        hook = _append_only if table.is_append_only else None
        self.server.run(reql_table(table.full_name).set_write_hook(hook))
        self.commit()


def _append_only(context, old, new):
    return r.branch(old.eq(None), new, r.error("append only"))
