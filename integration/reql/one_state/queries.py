"""Generates queries together with their model: a function from a state of `history` to the answer."""

import time
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

from rethinkdb import r

from integration.reql.one_state.history import BUDGETS, COPY, KEYS, LONG, MAX_DUE, OWNERS, TAGS, TASKS

NEAR = r.polygon([-1, 0], [2, 0], [2, 2], [-1, 2])
BUSY = r.range(8000).map(r.row * 0).sum()  # lets writes pass between two reads


class Read(NamedTuple):
    term: Any
    model: Callable


def tasks(state, test=lambda task: True):
    return [task for task in state["tasks"].values() if test(task)]


def by_due(rows):
    return sorted(rows, key=lambda task: task["due"])


def slow_zero(task):
    """Makes a scan long enough to be divided among processes."""
    return r.range(150).map(lambda n: n * task["id"] * 0).sum()


def pairs(rows):
    return sorted([row["id"], row["amount"]] for row in rows)


def selections(rng):
    """The sequences of tasks that can be updated."""
    low, high = rng.randrange(MAX_DUE // 3), rng.randrange(MAX_DUE // 2, MAX_DUE)
    first, count, narrow = rng.randrange(200), rng.choice([20, 300, 700]), MAX_DUE // 20
    keys, owners = rng.sample(range(KEYS), 600), rng.sample(range(OWNERS), 12)
    ordered, ranged = TASKS.order_by(index="due"), TASKS.between(low, high, index="due")

    def where(test):
        return lambda state: tasks(state, test)

    in_range = where(lambda task: low <= task["due"] < high)
    return [
        Read(TASKS, tasks),
        Read(TASKS.between(first, KEYS - first), where(lambda task: first <= task["id"] < KEYS - first)),
        Read(ranged, in_range),
        Read(ranged.order_by("amount"), in_range),
        Read(ordered.limit(count), lambda state: by_due(tasks(state))[:count]),
        Read(ordered.slice(first, first + count), lambda state: by_due(tasks(state))[first : first + count]),
        Read(TASKS.order_by(index=r.desc("due")).skip(first), lambda state: by_due(tasks(state))[::-1][first:]),
        Read(TASKS.order_by(r.asc("due")).limit(20), lambda state: by_due(tasks(state))[:20]),
        Read(TASKS.between([3, r.minval], [15, r.minval], index="owner_due"), where(lambda t: 3 <= t["owner"] < 15)),
        Read(TASKS.between(LONG, r.maxval, index="code"), where(lambda task: "code" in task)),
        Read(TASKS.has_fields("code"), where(lambda task: "code" in task)),
        Read(TASKS.get_all(r.args(keys)), where(lambda task, keys=frozenset(keys): task["id"] in keys)),
        Read(TASKS.get_all(*owners, index="owner"), where(lambda task: task["owner"] in owners)),
        Read(TASKS.get_intersecting(NEAR, index="place"), where(lambda task: task["is_near"])),
        Read(TASKS.filter({"owner": owners[0]}), where(lambda task: task["owner"] == owners[0])),
        Read(TASKS.filter(lambda task: task["due"] < narrow), where(lambda task: task["due"] < narrow)),
        Read(
            TASKS.filter(lambda task: task["amount"] < BUDGETS.get(task["owner"])["limit"]),
            lambda state: tasks(state, lambda task: task["amount"] < state["budgets"][task["owner"]]["limit"]),
        ),
    ]


def sequences(rng):
    """The sequences whose items have the `id` and the `amount` of a task."""
    middle, some = rng.randrange(MAX_DUE), BUDGETS.filter(lambda budget: budget["limit"] >= 400)

    def of_some(state):
        return tasks(state, lambda task: state["budgets"][task["owner"]]["limit"] >= 400)

    def is_owner(budget, task):
        return task["owner"] == budget["id"]

    return [
        *selections(rng),
        Read(TASKS.between(0, TAGS, index="tags"), lambda state: 2 * tasks(state)),
        Read(TASKS.between(0, middle, index="due").union(TASKS.between(middle, r.maxval, index="due")), tasks),
        Read(
            TASKS.get_nearest(r.point(0, 1), index="place", max_dist=500_000, max_results=KEYS).get_field("doc"),
            lambda state: tasks(state, lambda task: task["is_near"]),
        ),
        Read(some.eq_join("id", TASKS, index="owner").zip(), of_some),
        Read(TASKS.eq_join("owner", BUDGETS).filter(lambda pair: pair["right"]["limit"] >= 400)["left"], of_some),
        Read(some.inner_join(TASKS, is_owner)["right"], of_some),
        Read(some.outer_join(TASKS, is_owner).has_fields("right")["right"], of_some),
        Read(some.concat_map(lambda budget: TASKS.get_all(budget["id"], index="owner")), of_some),
        Read(r.range(KEYS).map(lambda key: TASKS.get(key)).filter(lambda task: task.ne(None)), tasks),
        Read(TASKS.sample(KEYS), tasks),
        Read(TASKS.with_fields("id", "amount", "code"), lambda state: tasks(state, lambda task: "code" in task)),
        Read(TASKS.without("tags").merge(lambda task: {"budget": BUDGETS.get(task["owner"])}), tasks),
    ]


def values(rng):
    """The reads that give one value: of a random sequence, or of a table."""
    rows, model = rng.choice(sequences(rng))
    key, amounts = rng.randrange(KEYS), rows["amount"]

    def of(summary):
        return lambda state: summary([task["amount"] for task in model(state)])

    def totals(state):
        found = Counter()
        for task in tasks(state):
            found[task["owner"]] += task["amount"]
        return [{"group": owner, "reduction": found[owner]} for owner in sorted(found)]

    return [
        Read(rows.count(), of(len)),
        Read(rows.sum("amount"), of(sum)),
        Read(rows.avg("amount"), of(lambda found: sum(found) / len(found))),
        Read(amounts.reduce(lambda one, other: one + other), of(sum)),
        Read(amounts.fold(0, lambda total, amount: total + amount), of(sum)),
        Read(amounts.distinct().coerce_to("array"), of(lambda found: sorted(set(found)))),
        Read(amounts.contains(key), of(lambda found: key in found)),
        Read(amounts.offsets_of(lambda amount: amount < key).count(), of(lambda found: sum(n < key for n in found))),
        Read(rows.filter({"amount": key}).is_empty(), of(lambda found: key not in found)),
        Read(rows.sum(lambda task: task["amount"] + slow_zero(task)), of(sum)),
        Read(
            TASKS.sum(lambda task: task["amount"] + slow_zero(task)),
            lambda state: sum(n for _, n in pairs(tasks(state))),
        ),
        Read(TASKS.count(), lambda state: len(state["tasks"])),
        Read(TASKS.info()["doc_count_estimates"][0], lambda state: len(state["tasks"]) + 8),
        Read(TASKS.get(key)["due"].default(None), lambda state: state["tasks"].get(key, {}).get("due")),
        Read(TASKS.min(index="due")["id"], lambda state: by_due(tasks(state))[0]["id"]),
        Read(TASKS.max(index="due")["id"], lambda state: by_due(tasks(state))[-1]["id"]),
        Read(TASKS.order_by(index="due").nth(500)["id"], lambda state: by_due(tasks(state))[500]["id"]),
        Read(TASKS.distinct(index="due").sum(), lambda state: sum(task["due"] for task in tasks(state))),
        Read(TASKS.group(index="owner").sum("amount").ungroup(), totals),
    ]


def writes(rng):
    """The writes whose result lists the rows that they have selected."""
    (rows, model), (selected, selected_model) = rng.choice(sequences(rng)), rng.choice(selections(rng))
    copies, changes = rows.pluck("id", "amount").map(lambda row: {"of": row}), {"return_changes": "always"}

    def keys_of(state):
        return sorted(task["id"] for task in selected_model(state))

    def copied(write):
        found = (
            write["changes"].default([]).map(lambda one: [one["new_val"]["of"]["id"], one["new_val"]["of"]["amount"]])
        )
        return Read(found.order_by(lambda pair: pair), lambda state: pairs(model(state)))

    def counted(write):
        """A row that was deleted since it was selected is skipped."""
        count = write.do(lambda done: done["replaced"] + done["unchanged"] + done["skipped"] + done["deleted"])
        return Read(count, lambda state: len(keys_of(state)))

    return [
        copied(COPY.insert(copies, **changes)),
        copied(COPY.insert(copies.coerce_to("array"), **changes)),
        copied(copies.for_each(lambda row: COPY.insert(row, durability="soft", **changes))),
        counted(selected.update({"seen": rng.random()})),
        counted(selected.replace(lambda task: task.without("seen"))),
        Read(
            COPY.filter(lambda row: TASKS.get(row["id"]).ne(None)).delete()["deleted"],
            lambda state: len(state["tasks"]),
        ),
    ]


class Query:
    """A random query. Only one client `may_write`. With `is_portable`, it uses nothing that RethinkDB lacks."""

    def __init__(self, rng, may_write=True, is_portable=False):
        self._kind = rng.choice(["values", "values", "cursor", "cursor", "write" if may_write else "values"])
        self._options = rng.choice(
            [{}, {}, {}, {"read_mode": "majority"}, {"read_mode": "outdated"}, {"profile": True}]
        )
        if self._kind == "values":
            reads = [rng.choice(values(rng)) for _ in range(rng.choice([1, 2, 3]))]
            self.term = r.expr([r.expr([BUSY, read.term])[1] for read in reads]) if len(reads) > 1 else reads[0].term
            self.expected = lambda state: (
                [read.model(state) for read in reads] if len(reads) > 1 else reads[0].model(state)
            )
            self._options = {"atomic": True} if rng.random() < 0.1 and not is_portable else self._options
        elif self._kind == "cursor":
            self.term, model = rng.choice(sequences(rng))
            self.expected = lambda state: pairs(model(state))
            self._options = {**self._options, "max_batch_rows": rng.choice([30, 200, 5000])}
        else:
            self.term, self.expected = rng.choice(writes(rng))
            self._options = {}
        self.is_outdated = self._options.get("read_mode") == "outdated"

    def __repr__(self):
        return f"{self.term} with {self._options}"

    def prepare(self, conn):
        if self._kind == "write":
            r.expr([COPY.delete(), COPY.insert(r.range(KEYS).map({"id": r.row}))]).run(conn, durability="soft")

    def answer(self, conn):
        found = self.term.run(conn, **self._options)
        found = found["value"] if "profile" in self._options else found
        if self._kind != "cursor":
            return found
        rows = []
        for row in found:
            rows.append(row)
            if len(rows) % 250 == 0:
                time.sleep(0.005)
        return pairs(rows)
