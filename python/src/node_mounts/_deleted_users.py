"""Keeps a new JupyterHub account from getting the files of a deleted or renamed account with the same name.

An empty group marks each such name. The hub's database thus stores the mark in the transaction that frees the name,
and an administrator sees and deletes it on the hub's admin page.
"""

from collections.abc import Iterator
from typing import Any

from jupyterhub import orm
from jupyterhub.user import User
from sqlalchemy import event, inspect
from sqlalchemy.orm import Session

from ._errors import api_error
from ._servers import folder_name


def mark_freed_names() -> None:
    """Marks the name of each account that this process deletes or renames from now on."""
    if not event.contains(Session, "before_flush", _add_marks):
        event.listen(Session, "before_flush", _add_marks)


def check_name(user: Any) -> None:
    """Raises ApiError if the user's name is marked."""
    group = _group_name(user.name)
    db = getattr(user, "db", None)  # a spawner can run without a hub
    if db and orm.Group.find(db, group):
        message = f"an earlier account had the name {user.name}, and its files may still exist"
        remedy = f"Ask the hub's admin to delete that account's data, unless it is yours, and then the group {group}."
        raise api_error("PolicyDenied", message, remedy)


def _add_marks(db: Session, *_: object) -> None:
    for group in {_group_name(name) for name in _freed_names(db)}:
        if not orm.Group.find(db, group):
            db.add(orm.Group(name=group))


def _freed_names(db: Session) -> Iterator[str]:
    yield from (user.name for user in db.deleted if isinstance(user, orm.User | User))  # the hub deletes its wrapper
    for user in db.dirty:
        if isinstance(user, orm.User):
            yield from inspect(user).attrs.name.history.deleted


def _group_name(user: str) -> str:
    return f"deleted-user-{folder_name(user)}"
