# Scripts and their intended effects.
#
# Each script follows the line `pets = r.table("pets")`. That table has the keys a, b and c, with `age` 0, 1 and 2, and
# `owner` null. The effect is the exit code of `rewinddb query`, the keys afterwards and, if stated, the output.

# Rule 1: .run() sends a query unchanged.

explicit run:
  script: |
    pets.get("a").delete().run()
  effect: {exit: 0, keys: [b, c]}

explicit run on the connection:
  script: |
    pets.get("a").delete().run(conn, durability="soft")
  effect: {exit: 0, keys: [b, c]}

explicit run hides its failure in do:
  script: |
    print(pets.insert({"id": "a"}).do(lambda _: 7).run())
  effect: {exit: 0, keys: [a, b, c], output: "7\n"}

explicit run of a write that was handed back:
  script: |
    def shown(w):
        print(w)
        return w
    shown(pets.get("a").delete()).run()
  effect: {exit: 0, keys: [b, c]}

explicit run of a copied write:
  script: |
    import copy, pickle
    copy.deepcopy(pets.get("a").delete()).run()
    pickle.loads(pickle.dumps(pets.get("b").delete())).run()
  effect: {exit: 0, keys: [c]}

explicit run in threads:
  script: |
    from concurrent.futures import ThreadPoolExecutor
    with ThreadPoolExecutor(1) as pool:
        list(pool.map(lambda k: pets.get(k).delete().run(conn), "ab"))
  effect: {exit: 0, keys: [c]}

# Rule 2: statements run, and so does a write that a call builds and returns.

statement in a loop:
  script: |
    for k in "ab":
        pets.get(k).delete()
  effect: {exit: 0, keys: [c]}

variable as a statement:
  script: |
    w = pets.get("a").delete()
    w
  effect: {exit: 0, keys: [b, c]}

write that is never run:
  script: |
    w = pets.get("a").delete()
  effect: {exit: 0, keys: [a, b, c]}

plain builder:
  script: |
    def drop(k):
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder that says would:
  script: |
    def drop(k):
        print("would remove", k)
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c], output: "would remove a\nwould remove b\n"}

builder that logs:
  script: |
    import logging
    def drop(k):
        logging.info("dropping %s", k)
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder that formats its write:
  script: |
    def drop(k):
        w = pets.get(k).delete()
        print(f"{w}", "%s %s" % (k, w), "{}".format(w), str(w)[:9], repr(w))
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder that notes its key:
  script: |
    seen = []
    def drop(k):
        seen.append(k)
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder that extends its write:
  script: |
    def drop(k):
        w = pets.get(k).delete()
        print(w)
        if k == "a":
            w = w["deleted"]
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder that may guard its write:
  script: |
    def drop(k):
        w = pets.get(k).delete()
        if k == "a":
            w = r.branch(True, w, {})
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder that counts its selection first:
  script: |
    def drop(k):
        q = pets.get_all(k)
        print(q.count().run())
        q = q.delete()
        return q
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder that reads its row first:
  script: |
    def drop(k):
        row = pets.get(k)
        print(row.run())
        return row.delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder that runs another write first:
  script: |
    def drop(k):
        print(k)
        if k:
            pets.insert({"id": k.upper()}).run()
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [A, B, c]}

builder that uses the result of another write:
  script: |
    def drop(k):
        done = pets.insert({"id": k.upper()}).run()
        print(pets.get(done["inserted"]).run())
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [A, B, c]}

builder that writes in finally:
  script: |
    def drop(k):
        try:
            return pets.get(k).delete()
        finally:
            pets.insert({"id": k.upper()}).run()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [A, B, c]}

builder that returns a row or a write:
  script: |
    def fetch(k):
        if pets.get(k).run():
            return pets.get(k).run()
        return pets.insert({"id": k})
    fetch("a")
    fetch("d")
  effect: {exit: 0, keys: [a, b, c, d]}

builder with a chain of several lines:
  script: |
    def drop(k):
        print("é")
        return (
            pets
            .get(k)
            .delete(
            )
        )
    drop(
        "a"
    )
    drop("b")
  effect: {exit: 0, keys: [c]}

builder with a conditional expression:
  script: |
    def drop(k):
        return None if k != "a" else pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [b, c]}

builder with and:
  script: |
    drop = lambda k: k == "a" and pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [b, c]}

builder with match:
  script: |
    def drop(k):
        match k:
            case "a":
                return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [b, c]}

builder that returns from a loop:
  script: |
    def drop_first(keys):
        for k in keys:
            return pets.get(k).delete()
    drop_first("ab")
  effect: {exit: 0, keys: [b, c]}

builder of a dictionary:
  script: |
    def swap():
        return {"out": pets.get("a").delete(), "in": pets.insert({"id": "d"})}
    swap()
  effect: {exit: 0, keys: [b, c, d]}

builder of two variables:
  script: |
    def swap():
        old, new = pets.get("a").delete(), pets.insert({"id": "d"})
        return old, new
    swap()
  effect: {exit: 0, keys: [b, c, d]}

builder of a comprehension:
  script: |
    def drop(keys):
        return [pets.get(k).delete() for k in keys]
    drop("ab")
  effect: {exit: 0, keys: [c]}

builder of a generator in list:
  script: |
    def drop(keys):
        return list(pets.get(k).delete() for k in keys)
    drop("ab")
  effect: {exit: 0, keys: [c]}

builder that extends its own list:
  script: |
    def drop(keys):
        writes = [pets.insert({"id": "d"})]
        for k in keys:
            writes.append(pets.get(k).delete())
        print(len(writes))
        return writes
    drop("ab")
  effect: {exit: 0, keys: [c, d]}

builder of for_each:
  script: |
    def drop(keys):
        print(keys)
        return r.expr([keys]).for_each(lambda k: pets.get(k).delete())
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder of do with a nested function:
  script: |
    def drop(key):
        def step(k):
            return pets.get(k).delete()
        print(key)
        return r.expr(key).do(step)
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder that chains two variables:
  script: |
    def swap():
        old = pets.get("a").delete()
        new = pets.insert({"id": "d"})
        print(old, new)
        return old.do(lambda _: new)
    swap()
    pass
  effect: {exit: 0, keys: [b, c, d]}

builder of an object term:
  script: |
    def drop(k):
        print(k)
        return r.expr({"done": pets.get(k).delete()})
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder of a sum:
  script: |
    def both():
        return pets.get("a").delete()["deleted"] + pets.get("b").delete()["deleted"]
    both()
  effect: {exit: 0, keys: [c]}

builder that is defined later:
  script: |
    def drop(k):
        return inner(k)
    def inner(k):
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

recursive builder:
  script: |
    def drop(keys):
        return [pets.get(keys[0]).delete(), *drop(keys[1:])] if keys else []
    drop("ab")
  effect: {exit: 0, keys: [c]}

builder in main:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    def main():
        for k in "ab":
            drop(k)
    if __name__ == "__main__":
        main()
  effect: {exit: 0, keys: [c]}

builder in a comprehension:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    [drop(k) for k in "ab"]
    pass
  effect: {exit: 0, keys: [c]}

builder in map:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    list(map(drop, "ab"))
  effect: {exit: 0, keys: [c]}

builder in partial:
  script: |
    import functools
    def drop(k):
        print(k)
        return pets.get(k).delete()
    functools.partial(drop, "a")()
    pass
  effect: {exit: 0, keys: [b, c]}

builder with a subscript:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    drop("a")["deleted"]
    pass
  effect: {exit: 0, keys: [b, c]}

builder that is also run for another key:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    for k in "ab":
        if k == "a":
            drop("a")
        else:
            drop("b").run()
  effect: {exit: 0, keys: [c]}

driver method in map:
  script: |
    list(map(pets.insert, [{"id": "d"}]))
  effect: {exit: 0, keys: [a, b, c, d]}

callable object with a base class:
  script: |
    class Base:
        def __call__(self, k):
            return pets.get(k).delete()
    class Loud(Base):
        def __call__(self, k):
            print(k)
            return super().__call__(k)
    drop = Loud()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

property that builds:
  script: |
    class Pet:
        @property
        def removal(self):
            return pets.get("a").delete()
        def drop(self):
            return self.removal
    Pet().drop()
  effect: {exit: 0, keys: [b, c]}

decorator with a variable:
  script: |
    import functools
    def timed(f):
        @functools.wraps(f)
        def call(*a, **kw):
            value = f(*a, **kw)
            print("built")
            return value
        return call
    @timed
    def drop(k):
        print(k)
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

decorator of the standard library:
  script: |
    import functools
    @functools.singledispatch
    def drop(k):
        print(k)
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

builder that is passed as a function:
  script: |
    def step(name, build):
        print(name)
        return build()
    step("first", lambda: pets.get("a").delete())
  effect: {exit: 0, keys: [b, c]}

wrapper around a builder:
  script: |
    def guarded(w):
        print(w)
        return r.branch(pets.is_empty(), {}, w)
    def drop(k):
        return guarded(pets.get(k).delete())
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [c]}

batch that is committed:
  script: |
    batch = []
    def drop(k):
        batch.append(pets.get(k).delete())
    def commit():
        print(len(batch))
        return r.expr(batch)
    for k in "ab":
        drop(k)
    commit()
    pass
  effect: {exit: 0, keys: [c]}

imported builder:
  script: |
    import runpy
    with open("steps.py", "w") as file:
        file.write("def drop(t, k):\n    print(k)\n    return t.get(k).delete()\n")
    drop = runpy.run_path("steps.py")["drop"]
    for k in "ab":
        drop(pets, k)
  effect: {exit: 0, keys: [c]}

builder whose write fails:
  script: |
    def put(k):
        print(k)
        return pets.insert({"id": k})
    put("a")
    put("d")
  effect: {exit: 1, keys: [a, b, c]}

# Rule 2: a write that belongs to other code is skipped or refused.

dry run with a conditional expression:
  script: |
    def apply(w, dry=True):
        return w if dry else w.run()
    apply(pets.get("a").delete())
  effect: {exit: 0, keys: [a, b, c]}

dry run inside a builder:
  script: |
    def drop(k, live=False):
        w = pets.get(k).delete()
        if live:
            w.run()
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [a, b, c]}

write that is queued:
  script: |
    queue = []
    def drop(k):
        w = pets.get(k).delete()
        queue.append(w)
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 0, keys: [a, b, c]}

write that is popped:
  script: |
    [pets.get("a").delete()].pop()
  effect: {exit: 0, keys: [a, b, c]}

write that is handed back:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    def shown(w):
        print(w)
        return w
    shown(drop("a"))
  effect: {exit: 2, keys: [a, b, c]}

writes that are handed over in a generator:
  script: |
    def collect(writes):
        return list(writes)
    collect(pets.get(k).delete() for k in "ab")
  effect: {exit: 2, keys: [a, b, c]}

write that is stored in a dictionary:
  script: |
    plan = {}
    def drop(k):
        w = pets.get(k).delete()
        plan[k] = w
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

write that is stored in an attribute:
  script: |
    def drop(k):
        drop.last = pets.get(k).delete()
        return drop.last
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

write that is stored in a global:
  script: |
    def drop(k):
        global last
        last = pets.get(k).delete()
        print(last)
        return last
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

write that is stored in a closure:
  script: |
    later = []
    def drop(k):
        w = pets.get(k).delete()
        later.append(lambda: w)
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

write that is added to a parameter:
  script: |
    def drop(k, plan=[]):
        plan += [pets.get(k).delete()]
        print(k)
        return plan
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

write that is stored and extended:
  script: |
    plan = []
    def drop(k):
        w = pets.get(k).delete()
        plan.append(w)
        return w["deleted"]
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

write that was built before the call:
  script: |
    w = pets.get("a").delete()
    def pending():
        return w
    pending()
  effect: {exit: 2, keys: [a, b, c]}

dry run through an alias:
  script: |
    def drop(k, live=False):
        w = pets.get(k).delete()
        same = w
        if live:
            same.run()
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

dry run of a list:
  script: |
    def drop(k, live=False):
        writes = [pets.get(k).delete()]
        if live:
            [w.run() for w in writes]
        return writes
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

dry run that wraps its argument:
  script: |
    def apply(w, live=False):
        if live:
            w.run()
        return w["deleted"]
    apply(pets.get("a").delete())
  effect: {exit: 2, keys: [a, b, c]}

dry run that ends otherwise with run:
  script: |
    def drop(k, dry=True):
        if dry:
            return pets.get(k).delete()
        pets.get_all(k).delete().run()
        print("done")
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

dry run that returns otherwise a result:
  script: |
    def drop(k, live=False):
        if live:
            return pets.get_all(k).delete().run()["deleted"]
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

dry run with two spellings in one line:
  script: |
    drop = lambda k, dry=True: pets.get(k).delete() if dry else pets.get_all(k).delete().run()
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

dry run that sends an equal write:
  script: |
    def send(w):
        w.run()
    def drop(k, live=False):
        if live:
            send(pets.get(k).delete())
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

dry run with a variable as a statement:
  script: |
    def drop(k, live=False):
        w = pets.get(k).delete()
        if live:
            w
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

dry run in the else of the caller:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    live = False
    if live:
        print(drop("a").run())
    else:
        drop("a")
  effect: {exit: 2, keys: [a, b, c]}

dry run with continue in the caller:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    dry = True
    for k in "ab":
        if dry:
            drop(k)
            continue
        drop(k).run()
  effect: {exit: 2, keys: [a, b, c]}

dry run with two ifs in the caller:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    dry = True
    if dry:
        drop("a")
    if not dry:
        drop("a").run()
  effect: {exit: 2, keys: [a, b, c]}

builder without a text:
  script: |
    exec("def drop(k): return pets.get(k).delete()")
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

generator of writes:
  script: |
    def steps():
        yield pets.get("a").delete()
    next(steps())
  effect: {exit: 2, keys: [a, b, c]}

# Rule 3: Python sees the term.

is None on a row that exists:
  script: |
    row = pets.get("a")
    if row is not None:
        row.delete()
  effect: {exit: 0, keys: [b, c]}

is None on a missing row:
  script: |
    row = pets.get("d")
    if row is None:
        pets.insert({"id": "d"})
  effect: {exit: 2, keys: [a, b, c]}

is null on a missing row in a list:
  script: |
    rows = [pets.get("d")]
    if null is rows[0]:
        pets.insert({"id": "d"})
  effect: {exit: 2, keys: [a, b, c]}

is None on a missing field:
  script: |
    tag = pets.get("a")["tag"]
    if tag is not None:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

is None on a null field:
  script: |
    owner = pets.get("a")["owner"]
    if owner is not None:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

is None on the first of no rows:
  script: |
    first = pets.filter({"age": 9}).nth(0)
    if first is not None:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

is None on a missing row behind a branch:
  script: |
    row = r.branch(True, pets.get("d"), 1)
    if row is not None:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

is None on a count of zero:
  script: |
    n = pets.get_all("d").count()
    if n is not None:
        pets.get("a").delete()
  effect: {exit: 0, keys: [b, c]}

is None on a missing table:
  script: |
    row = r.table("absent").get(1)
    if row is not None:
        pets.get("a").delete()
  effect: {exit: 0, keys: [b, c]}

is None does not run a write:
  script: |
    w = pets.get("a").delete()["deleted"]
    print(w is None)
  effect: {exit: 0, keys: [a, b, c], output: "False\n"}

is None does not wait for a feed:
  script: |
    change = pets.changes().limit(1).nth(0)
    print(change is None)
  effect: {exit: 0, keys: [a, b, c], output: "False\n"}

is False on a false result:
  script: |
    empty = pets.is_empty()
    if empty is False:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

is True on a false result:
  script: |
    empty = pets.is_empty()
    if empty is True:
        pets.get("a").delete()
  effect: {exit: 0, keys: [a, b, c]}

is with a sentinel:
  script: |
    unset, row = object(), pets.get("d")
    if row is not unset:
        pets.get("a").delete()
  effect: {exit: 0, keys: [b, c]}

optional parameter with a missing row:
  script: |
    def drop(row=None):
        if row:
            pets.get("a").delete()
    drop(pets.get("d"))
  effect: {exit: 2, keys: [a, b, c]}

optional parameter with zero:
  script: |
    def drop(n=None):
        if n:
            pets.get("a").delete()
    drop(pets.get("a")["age"])
  effect: {exit: 2, keys: [a, b, c]}

optional parameter with a number:
  script: |
    def drop(n=None):
        if n:
            pets.get("a").delete()
    drop(pets.count())
  effect: {exit: 0, keys: [b, c]}

optional parameter with an empty sequence:
  script: |
    def count(rows=None):
        return (rows or pets).count()
    count(pets.get_all("d")["id"].coerce_to("array"))
  effect: {exit: 0, keys: [a, b, c], output: "0\n"}

optional parameter with a time:
  script: |
    def year(at=None):
        return (at or r.now()).year()
    year(r.epoch_time(0))
  effect: {exit: 0, keys: [a, b, c], output: "1970\n"}

optional sort key:
  script: |
    key = r.row["age"]
    rows = pets.order_by(key) if True and key is not None else pets
    rows.limit(1).delete()
  effect: {exit: 0, keys: [b, c]}

optional fields in a comprehension:
  script: |
    len([key for key in (r.row["age"], None) if key is not None])
  effect: {exit: 0, keys: [a, b, c], output: "1\n"}

is on a field within a query:
  script: |
    def has(field):
        return field is not None
    pets.filter(has(r.row["owner"])).delete()
  effect: {exit: 2, keys: [a, b, c]}

is on a field within a query in a condition:
  script: |
    owner = r.row["owner"]
    if pets.filter(owner is None).is_empty().run():
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

truth of a variable that is always a term:
  script: |
    row = pets.get("a")
    if row:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

source text in a key:
  script: |
    key = r.uuid()
    pets.insert({"id": str(key)}).run()
  effect: {exit: 2, keys: [a, b, c]}

source text in a nested value:
  script: |
    now = r.now()
    pets.insert({"id": "d", "notes": [{"text": "seen %s" % now}]})
  effect: {exit: 2, keys: [a, b, c]}

source text in a field name:
  script: |
    n = pets.count()
    pets.insert({"id": "d", "n{}".format(n): 1})
  effect: {exit: 2, keys: [a, b, c]}

source text of a field:
  script: |
    age = r.row["age"]
    pets.update({"label": f"{age} years"})
  effect: {exit: 2, keys: [a, b, c]}

source text beside its repr:
  script: |
    n = pets.count()
    pets.insert({"id": f"{n}", "query": repr(n)})
  effect: {exit: 2, keys: [a, b, c]}

source text after a test:
  script: |
    age = pets.get("b")["age"]
    if age is not None:
        pets.insert({"id": f"{age}"})
  effect: {exit: 2, keys: [a, b, c]}

source text is printed:
  script: |
    n = pets.count()
    print(f"using {n}")
    pets.insert({"id": "d", "age": n})
  effect: {exit: 0, keys: [a, b, c, d]}

repr of a printed read is stored:
  script: |
    n = pets.count()
    print(n)
    pets.insert({"id": "d", "query": repr(n)})
  effect: {exit: 0, keys: [a, b, c, d]}

text of a read that has run is stored:
  script: |
    n = pets.count()
    text = str(n)
    pets.insert({"id": "d", "age": n.run(), "query": text})
  effect: {exit: 0, keys: [a, b, c, d]}

text of a write on a printed selection is stored:
  script: |
    row = pets.get("a")
    print(row)
    w = row.delete()
    pets.insert({"id": "d", "query": f"{w}"})
    w
  effect: {exit: 0, keys: [b, c, d]}

text of a deleted selection is stored:
  script: |
    rows = pets.filter({"age": 0})
    rows.delete()
    pets.insert({"id": "d", "query": str(rows)})
  effect: {exit: 0, keys: [b, c, d]}

text of a table or a number is stored:
  script: |
    five = r.expr(5)
    pets.insert({"id": "d", "note": f"{pets} {five}"})
  effect: {exit: 0, keys: [a, b, c, d]}

# Rule 4: a failed write that nothing reads.

failed statement:
  script: |
    pets.insert({"id": "a"})
    pets.insert({"id": "d"})
  effect: {exit: 1, keys: [a, b, c]}

failure in a variable that is never read:
  script: |
    done = pets.insert({"id": "a"}).run()
    pets.insert({"id": "d"})
  effect: {exit: 1, keys: [a, b, c]}

failure in a list:
  script: |
    done = []
    for k in "ad":
        done.append(pets.insert({"id": k}).run())
  effect: {exit: 1, keys: [a, b, c, d]}

failure in a dictionary before exit:
  script: |
    import sys
    done = {}
    done["a"] = pets.insert({"id": "a"}).run()
    sys.exit(0)
  effect: {exit: 1, keys: [a, b, c]}

failure before an exit code:
  script: |
    done = {}
    done["a"] = pets.insert({"id": "a"}).run()
    raise SystemExit(5)
  effect: {exit: 5, keys: [a, b, c]}

failure whose truth is tested:
  script: |
    if pets.insert({"id": "a"}).run():
        print("saved")
  effect: {exit: 1, keys: [a, b, c]}

failure that a function ignores:
  script: |
    def check(done):
        pass
    check(pets.insert({"id": "a"}).run())
  effect: {exit: 1, keys: [a, b, c]}

failure beside one that is read:
  script: |
    done = [pets.insert({"id": "a"}).run()]
    done += [pets.insert({"id": "a"}).run()]
    print(done[0]["errors"])
  effect: {exit: 1, keys: [a, b, c]}

failure that is printed:
  script: |
    print(pets.insert({"id": "a"}).run())
  effect: {exit: 0, keys: [a, b, c]}

failure that is caught:
  script: |
    for k in "abd":
        try:
            pets.insert({"id": k})
        except r.ReqlError:
            pass
  effect: {exit: 0, keys: [a, b, c, d]}

failure with noreply that is caught:
  script: |
    try:
        pets.insert({"id": "a"}).run(noreply=True)
    except r.ReqlError:
        pass
  effect: {exit: 0, keys: [a, b, c]}

failures that are copied:
  script: |
    import copy
    kept = [pets.insert({"id": "a"}).run().copy()]
    kept += [dict(pets.insert({"id": "a"}).run())]
    kept += [{**pets.insert({"id": "a"}).run()}]
    kept += [{} | pets.insert({"id": "a"}).run()]
    kept += [copy.deepcopy(pets.insert({"id": "a"}).run())]
  effect: {exit: 0, keys: [a, b, c]}

failures that are compared:
  script: |
    one = pets.insert({"id": "a"}).run()
    two = pets.insert({"id": "a"}).run()
    print(one == two, {} != pets.insert({"id": "a"}).run())
  effect: {exit: 0, keys: [a, b, c], output: "True True\n"}

failures that are serialized:
  script: |
    import json, pickle
    text = json.dumps(pets.insert({"id": "a"}).run())
    data = pickle.dumps(pets.insert({"id": "a"}).run())
  effect: {exit: 0, keys: [a, b, c]}

failure that orjson serializes:
  script: |
    from orjson import dumps
    print(dumps([pets.insert({"id": "a"}).run()]))
  effect: {exit: 0, keys: [a, b, c]}

failure that is stored in a row:
  script: |
    pets.insert({"id": "d", "outcome": pets.insert({"id": "a"}).run()})
  effect: {exit: 0, keys: [a, b, c, d]}

failure that is matched:
  script: |
    match pets.insert({"id": "a"}).run():
        case {"errors": 1}:
            print("known")
  effect: {exit: 0, keys: [a, b, c], output: "known\n"}

# A refusal that the text proves comes before the first write.

proven truth test:
  script: |
    pets.get("a").delete()
    if not pets.is_empty():
        pets.get("b").delete()
  effect: {exit: 2, keys: [a, b, c]}

proven comparison that guards an exit:
  script: |
    pets.get("a").delete()
    if pets.count() > 5:
        raise SystemExit
  effect: {exit: 2, keys: [a, b, c]}

proven assertion:
  script: |
    from rethinkdb import r
    pets.get("a").delete()
    assert r.db("test").table("pets").count() == 2
  effect: {exit: 2, keys: [a, b, c]}

proven formatting:
  script: |
    pets.get("a").delete()
    print(f"{pets.count()} left")
  effect: {exit: 2, keys: [a, b, c]}

proven and:
  script: |
    pets.get("a").delete()
    pets.filter(r.row["age"] > 0 and r.row["age"] < 2).delete()
  effect: {exit: 2, keys: [a, b, c]}

proven chained comparison:
  script: |
    pets.get("a").delete()
    pets.filter(0 < r.row["age"] < 2).delete()
  effect: {exit: 2, keys: [a, b, c]}

proven in within a ReQL function:
  script: |
    pets.get("a").delete()
    pets.filter(lambda pet: pet["age"] in (1, 2)).delete()
  effect: {exit: 2, keys: [a, b, c]}

proven second operand:
  script: |
    pets.get("a").delete()
    print(None is pets.get("a"))
  effect: {exit: 2, keys: [a, b, c]}

proven mistake in a loop and a with:
  script: |
    import contextlib
    with contextlib.nullcontext():
        for k in ["a", "b"]:
            pets.get(k).delete()
            print(pets.get(k) is None)
  effect: {exit: 2, keys: [a, b, c]}

proven mistake in a comprehension:
  script: |
    pets.get("a").delete()
    print([k for k in "ab" if pets.get(k)])
  effect: {exit: 2, keys: [a, b, c]}

proven mistake below an unused exit:
  script: |
    def fail():
        raise SystemExit(1)
    pets.get("a").delete()
    print(pets.get("a") is None)
  effect: {exit: 2, keys: [a, b, c]}

proven write that is handed back:
  script: |
    def shown(label, w):
        """Prints a step."""
        print(f"{label}: {w}")
        return w
    pets.get("a").delete()
    second = pets.get("b").delete()
    shown("second", w=second)
  effect: {exit: 2, keys: [a, b, c]}

proven writes that are handed back in a list:
  script: |
    same = lambda w: w
    pets.get("a").delete()
    [same(pets.get(k).delete()) for k in "bc"]
  effect: {exit: 2, keys: [a, b, c]}

proven bool of a reversed comparison:
  script: |
    pets.get("a").delete()
    print(bool(5 < pets.count()))
  effect: {exit: 2, keys: [a, b, c]}

proven search in a query:
  script: |
    pets.get("a").delete()
    if "pets" not in r.table_list():
        pets.get("b").delete()
  effect: {exit: 1, keys: [a, b, c]}

mistake after an exit:
  script: |
    import sys
    pets.get("a").delete()
    if pets.count().run() == 2:
        sys.exit()
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

mistake after a function that exits:
  script: |
    def finish():
        leave()
    def leave():
        raise SystemExit
    pets.get("a").delete()
    finish()
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

mistake after a renamed exit:
  script: |
    from sys import exit as leave
    pets.get("a").delete()
    leave()
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

mistake after continue:
  script: |
    for k in "ab":
        pets.get(k).delete()
        if k:
            continue
        print(pets.get("a") is None)
  effect: {exit: 0, keys: [c]}

mistake in an empty loop:
  script: |
    pets.get("a").delete()
    for k in []:
        print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

mistake behind a short circuit:
  script: |
    pets.get("a").delete()
    False and print(pets.get("a") is None)
    later = lambda: print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

mistake in a handler:
  script: |
    try:
        pets.get("a").delete()
    except r.ReqlError:
        print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

name that is bound twice:
  script: |
    pets.get("a").delete()
    pets = {}
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c], output: "True\n"}

name that a function binds:
  script: |
    def load():
        global pets
        pets = {}
    load()
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [a, b, c], output: "True\n"}

name that exec binds:
  script: |
    exec("pets = {}")
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [a, b, c], output: "True\n"}

r as a loop variable:
  script: |
    print([r["id"] is None for r in [{"id": 1}]])
    for r in ["x"]:
        print(r.count("x") is None)
  effect: {exit: 0, keys: [a, b, c], output: "[False]\nFalse\n"}

tests of results:
  script: |
    row = pets.get("a").run()
    if row["owner"] is None and not pets.get("a").run().get("age"):
        pets.get("a").delete()
  effect: {exit: 0, keys: [b, c]}
