"""A random history whose table `base` has every kind of index, and in which rows can be erased."""

import orjson
from rethinkdb.ast import Func, ReQLEncoder

from rewinddb.backup.vaults.format.erasure_list import add_erasures
from rewinddb.model.documents import put_effect, to_datum
from rewinddb.model.erasure import ERASURE_LIST, Erasure, KeyDigests
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql import terms as _terms  # noqa: F401
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.layout import PREFIX_BYTES
from rewinddb.storage.sindex import Sindex, joint_decoder
from tests.backup.chain_history import BASE, ChainHistory

ROWS = 400
SCALARS = [None, True, {}, 0, 1, -2.5, "", "a\0", "é", "x" * 1500, "x" * 1500 + "y"]
FUNCTIONS = {
    "id_too": (lambda row: row["id"], {}),
    "plain": (lambda row: row["a"], {}),
    "compound": (lambda row: [row["b"], row["a"]], {}),
    "multi": (lambda row: row["tags"], {"multi": True}),
    "geo": (lambda row: row["place"], {"geo": True}),
}


class IndexedHistory(ChainHistory):
    def __init__(self, folder, seed=0):
        super().__init__(folder, seed)
        self.machine.index_function = index_function
        self.put(range(ROWS))
        for name in FUNCTIONS:
            self.define(name, name)

    def write(self, *effects):
        index = super().write(*effects)
        while self.machine.build_step(1):
            pass
        return index

    def define(self, name, kind):
        """Creates an index of `base`, in place of any with that name."""
        (function, flags), old = FUNCTIONS[kind], self.machine.catalog.tables[BASE].indexes.get(name)
        definition = {"function": orjson.loads(ReQLEncoder().encode(Func(function))), **flags}
        dropped = [] if old is None else [(int(Kind.DROP_INDEX), BASE, old.index_id)]
        self.write(*dropped, (int(Kind.CREATE_INDEX), BASE, 2000 + self.last_index, name, definition))

    def put(self, numbers):
        rng, rows = self.rng, {}
        for number in numbers:
            point = {"$reql_type$": "GEOMETRY", "coordinates": [rng.randrange(9), 1], "type": "Point"}
            fields = {"a": rng.choice(SCALARS), "b": number % 3, "tags": rng.choices(SCALARS, k=3), "place": point}
            row = {name: value for name, value in fields.items() if rng.random() < 0.8} | {"id": number}
            rows[primary_key_bytes(number)] = orjson.dumps(row, option=orjson.OPT_SORT_KEYS)
        self.model.tables[BASE].rows.update(rows)
        return self.write(*((PUT_ROW, BASE, key, row) for key, row in rows.items()))

    def churn(self):
        self.put(self.rng.sample(range(ROWS + 50), 12))
        self.change(self.rng.sample(range(ROWS), 3), None)
        self.steps(6)

    def erase(self, vault, number):
        """Also removes the row from the model's past."""
        key, index = primary_key_bytes(number), self.last_index + 1
        keys = KeyDigests.of("00", [key])
        erasure = Erasure(id=f"e{index}", name="", cluster_id="", log_index=index, tables=((BASE, "t"),), keys=keys)
        for state in (self.model, *(self.states[at] for at in range(1, index))):
            state.tables[BASE].rows.pop(key, None)
        self.write((DELETE_ROW, BASE, key), put_effect(ERASURE_LIST.name, erasure.id, to_datum(erasure)))
        add_erasures(vault, [erasure])
        return index

    def check_directory(self, folder, log_index):
        """Asserts that a storage directory has the model's rows, and the entries that they yield."""
        with CheckpointReader(folder) as found:
            assert (found.applied_index, found.catalog.tables.keys()) == (log_index, self.rows_at(log_index).keys())
            for table_id, rows in self.rows_at(log_index).items():
                assert _as_dict(part[1:] for part in found.blocks(table_id)) == rows
                assert found.count(table_id) == len(rows)
                for index in (table := found.catalog.tables[table_id]).indexes.values():
                    sindex = Sindex(table_id, index.index_id)
                    sindex.function = index_function(table, index)
                    entries = sindex.entries_of_rows(list(rows), joint_decoder([sindex])(list(rows.values())))
                    expected = {key[PREFIX_BYTES:]: value for key, value in entries.items()}
                    assert _as_dict(found.entries(index.index_id)) == expected, index.name
                    assert found.index_mark(index.index_id) >= sindex.mark and found.knows_omitted_rows(index)


def _as_dict(blocks):
    return {key: value for block in blocks for key, value in zip(*block, strict=True)}
