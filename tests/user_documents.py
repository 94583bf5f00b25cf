"""Builds the effects that store users."""

from rewinddb.model.documents import put_effect, replace, to_datum
from rewinddb.model.users import USERS, with_credential
from rewinddb.proxy.auth import make_credential


def new_user(password="", **fields):
    """A `User` with this password and these fields."""
    return replace(with_credential(None, make_credential(password, 1).to_document(), bool(password)), **fields)


def user_effect(name, user=None, **fields):
    """The effect that stores `user`, or a user without a password who has these fields."""
    return put_effect(USERS.name, name, to_datum(user or new_user(**fields)))
