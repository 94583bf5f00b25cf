"""A shop on the ORM remodel: python orm_shop.py PORT NAME, where NAME is its user and its database.

Each input line is a request: an action, a key, and the bug of the release that serves it, or "-".
"""

import sys

from remodel.connection import pool
from remodel.helpers import create_tables
from remodel.models import Model

OPTIONAL = ("company", "fax", "title", "website")


class Order(Model):
    pass


class Customer(Model):
    pass


class Cart(Model):
    pass


class Product(Model):
    pass


def register(key, bug):
    optional = {name: None if key % 5 else name for at, name in enumerate(OPTIONAL) if key >> at & 1}
    Customer.insert({"id": key, "phone": f"555-{key}", "plan": "paid", "credit": key + 1, **optional}).run()
    Cart.insert({"id": key, "items": [{"product": "desk", "qty": 1, "price": 900, "discount": 100}]}).run()


def order(key, bug):
    Order.insert({"id": key, "status": "new", "total": 700 + key, "tax": 70}).run()


def pay(key, bug):
    found = Order.get(key)
    found.update(status="paid", total=0 if bug == "usual shape" else found["total"])


def ship(key, bug):
    Order.objects.query.get(key).update({"status": "shipped", **({"tax": 0} if bug == "hours" else {})}).run()


def log_in(key, bug):
    Customer.objects.query.get(key).update({"seen": True, **({"plan": "free"} if bug == "new shape" else {})}).run()


def submit_form(key, bug):
    form = {name: "edited" for at, name in enumerate(OPTIONAL) if key >> at & 1}
    Customer.objects.query.get(key).update(
        {"edited": True, **form, **({"credit": 0} if bug == "many shapes" else {})}
    ).run()


def edit_profile(key, bug):
    """Every fourth form has a new number, and the others omit it."""
    found = Customer.get(key)
    if key % 4 == 0:
        found["phone"] += "9"
    elif bug == "cleared field":
        found["phone"] = None
    elif bug == "removed field":
        del found["phone"]
    found.save()


def import_product(key, bug):
    known = Product.get(key)
    price = 0 if known and bug == "upserts" else 50 + key
    Product.insert(
        {"id": key, "price": price, "imports": known["imports"] + 1 if known else 1}, conflict="update"
    ).run()


def view_cart(key, bug):
    found = Cart.get(key)
    found.update(viewed=True, items=[item | {"discount": 0} if bug == "arrays" else item for item in found["items"]])


def edit_cart(key, bug):
    found = Cart.get(key)
    pen = {"product": "pen", "qty": 1, "price": 9, "discount": 0}
    found.update(items=[pen if key % 2 else found["items"][0] | {"qty": 2}])


if __name__ == "__main__":
    pool.configure(host="127.0.0.1", port=int(sys.argv[1]), user=sys.argv[2], db=sys.argv[2])
    create_tables()
    for line in sys.stdin:
        action, key, bug = line.strip().split(",")
        globals()[action](int(key), bug)
        sys.stdout.write("done\n")
        sys.stdout.flush()
