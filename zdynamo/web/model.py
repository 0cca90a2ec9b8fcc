"""The rules of a session, without I/O. `sessions.py` applies them to a bucket, for the stores of all frameworks.

A page *loads* a session, and then *assigns* or *removes* fields, *clears* it, or *changes the ID*. Other pages observe
none of this until the page *saves*. Without an overlapping page, a save stores the page's data. Otherwise:

1. A save changes only the fields that its page has written. A removal is a write, even if the field was absent.
2. Fields stay with their user. Two logins never merge, and a page adds nothing once its user has left. If no known
   field names the user, any field may: a page whose writes depend on an *outdated* read keeps only its removals. But
   if the value that it missed depends on a field that it changes, it may be a logout, and removes the new fields.
3. A session that was cleared or has *expired* stays ended, and a replaced ID stays invalid. Saves there are discarded.
4. Removals and `clear` follow a session to its later IDs, the *successors*.
5. A page with a replaced ID never receives a successor's values. If it logs in, it starts a separate session. If it
   changes the ID, it takes over a successor that has no such values, so that one logout still ends the session.
6. An emptied session is absent for every later page. The pages that have already loaded it can still save.
"""

import re
from collections.abc import Callable, Iterator, KeysView
from typing import Any, NamedTuple

from zdynamo.web.history import EVERY_FIELD, History

# The first group that a session uses names its user. The fields of Django and Flask-Login take precedence.
USER_FIELDS = (frozenset({"_auth_user_id", "_user_id"}), frozenset({"user", "user_id"}), frozenset[str]())
# If the user is a dict, a change of the first of these keys is a login. A change of a token or a time keeps the user.
# Any other change may replace the user, for example with that of another tenant.
ID_KEYS = ("id", "sub", "pk", "uid", "user_id", "username", "email", "name")
TOKEN_OR_TIME = re.compile(r"token|nonce|time|seen|expir|^last_|_at$|^(exp|iat)$", re.IGNORECASE)
OTHER_FIELDS = {"_csrftoken", "_messages", "csrf_token", "_flashes"}  # Django and Flask keep no user in these.
# These stand for fields that a page cannot name, because it has not loaded them.
CLEARED = object()  # Among the touched names: the page has removed every field.
LISTED = object()  # Among the read names: the page has listed the fields.
SWEPT = object()  # Among the touched names: the page has listed the fields, and then removed one.

Data = dict[str, Any]


class Baseline(NamedTuple):
    """The stored state of a session, as a page last saw it."""

    session_id: str = ""
    version: int = 0  # Zero if the session was absent.
    value: bytes = b""  # The page's serialized data.
    expires_ms: int = 0  # By the nodes' clocks. Zero after a save, whose response does not report it.
    revision: int = 0  # Zero after a save too. A new value has its version as its revision.
    history: History = History()
    is_emptied: bool = False  # The page's save has left the stored session without fields.


class Page(Data):
    """The session of one page. It records reads, and also writes, because a comparison misses those without an effect.

    Its attributes begin with an underscore, or they would hide fields of the same names in Jinja's `session.name`.
    """

    def __init__(self, data: Any = (), baseline: Baseline = Baseline()) -> None:  # noqa: B008 - it is immutable
        super().__init__(data)
        self._baseline = baseline
        self._touched: set[Any] = set()
        self._read: set[Any] = set()
        self._inputs: set[Any] = set()  # The names that it had read before its latest write.
        self._has_new_id = False

    def __getitem__(self, name: str) -> Any:
        self._read.add(name)
        return super().__getitem__(name)

    def __contains__(self, name: object) -> bool:
        self._read.add(name)
        return super().__contains__(name)

    def __iter__(self) -> Iterator[str]:
        """With this method, `copy`, `dict` and `**` also read through `keys` and `__getitem__`."""
        self._read.add(LISTED)
        return super().__iter__()

    def __setitem__(self, name: str, value: Any) -> None:
        # Pages assign the loaded list or dict to itself only to request a save.
        if not (isinstance(value, list | dict) and value is super().get(name)):
            self._touched.add(name)
        self._inputs |= self._read
        super().__setitem__(name, value)

    def __delitem__(self, name: str) -> None:
        Page.pop(self, name)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle as a plain dict, so that a stored session never refers to this class."""
        return dict, (dict(self),)

    def get(self, name: str, default: Any = None) -> Any:
        self._read.add(name)
        return super().get(name, default)

    def keys(self) -> Any:
        return KeysView(self)

    def values(self) -> Any:
        self._read.update(self)
        return super().values()

    def items(self) -> Any:
        self._read.update(self)
        return super().items()

    def setdefault(self, name: str, default: Any = None) -> Any:
        if name not in self:
            self[name] = default
        return self[name]

    def update(self, *arguments: Any, **keywords: Any) -> None:
        for name, value in dict(*arguments, **keywords).items():
            self[name] = value

    def pop(self, name: str, *default: Any) -> Any:
        self._read.add(name)
        if name not in OTHER_FIELDS:
            self._touched |= {name, SWEPT} if LISTED in self._read else {name}
        return super().pop(name, *default)

    def clear(self) -> None:
        super().clear()
        self._touched.add(CLEARED)

    def _data(self) -> Data:
        """Return the fields without recording a read."""
        return dict(super().items())

    def _record_save(self, baseline: Baseline) -> None:
        self._baseline = baseline
        self._touched.clear()


class Format(NamedTuple):
    """A site's serializer, and the fields in which it keeps a session's lifetime and user."""

    encode: Callable[[Data], bytes]
    decode: Callable[[bytes], Data]
    expiry_field: str
    user_fields: tuple[frozenset[str], ...] = USER_FIELDS

    def is_empty(self, data: Data) -> bool:
        return dict.keys(data) <= {self.expiry_field}

    def record(self, page: Page, saved: Data, history: History) -> History:
        """Return the history after a page's save. If a known field names the user, no rule needs the page's reads."""
        if any(saved.get(name) for group in self.user_fields for name in group):
            return history
        # A change in place is not recorded, so any read may have preceded it.
        read = page._read & saved.keys() - {self.expiry_field}
        mutable = {name for name in read if not isinstance(saved[name], str | bytes | int | float | None)}
        inputs = page._read if mutable else page._inputs
        inputs = {EVERY_FIELD} if LISTED in inputs and SWEPT not in page._touched else inputs & read
        return history.after_save(saved, page._touched | mutable, inputs)

    def changed_names(self, before: Data, after: Data) -> set[str]:
        """Return the fields that were added, removed or changed."""
        names = before.keys() ^ after.keys()
        for name in before.keys() & after.keys():
            old = {name: before[name]}
            new = {name: after[name]}
            # A serializer's output can vary. `==` confuses 1 with True, and fails for NaN and for plain objects.
            if self.encode(old) != self.encode(new) and (repr(old) != repr(new) or old != new):
                names.add(name)
        return names


class Changes:
    """The writes of a page since its baseline, and their effect on a session that other pages have changed."""

    def __init__(self, page: Page, format: Format) -> None:
        self._format = format
        self._ignored = {*OTHER_FIELDS, format.expiry_field}
        self._loaded = format.decode(page._baseline.value) if page._baseline.value else {}
        self._data = format.decode(format.encode(page._data()))
        self._changed = format.changed_names(self._loaded, self._data)
        self._read = page._read
        users = set().union(*format.user_fields)
        # A page that has found no user, and stores None or the like for that, does not log out.
        defaults = users & page._inputs & self._data.keys() - _present(self._data) - _present(self._loaded)
        self.written = (self._changed | page._touched) - defaults
        self.is_cleared = CLEARED in page._touched
        # Repeating the loaded user, or changing its attributes, is no login.
        self._refreshed = users & self._changed & _same_ids(self._loaded, self._data)
        unassigned = _present(self._loaded) - page._touched | self._refreshed
        self._assigned = (_present(self._data) & self._changed) - unassigned
        # A change in place is not recorded, so any read may have preceded it.
        self._inputs = page._read if self._changed - page._touched - {format.expiry_field} else page._inputs
        removed = self._changed & self._loaded.keys() - _present(self._data)
        absent = page._touched - self._data.keys()
        # Removing absent fields can belong to a logout if the page removes a loaded one too, or has found no session.
        removed |= absent if removed - self._ignored or not self._loaded else set()
        removed |= page._touched & users - _present(self._data) - defaults
        self.removed = set() if self.logs_in() else removed  # A login removes the rights of its own session only.

    def logs_in(self, *others: Data) -> bool:
        """Return True if the page assigns a known user. The other sessions can show that its field names none."""
        return bool(self._user_fields(*others) & self._assigned)

    def merge(self, stored: Data, history: History = History()) -> Data:  # noqa: B008 - it is immutable
        """Return the result of saving the page into its session."""
        if self.is_cleared:
            return self._data
        if not self._user_fields(stored) and self._is_outdated(stored, history):
            return self.follow(stored, history)
        return self._apply(self.written, stored, history)

    def follow(self, successor: Data, history: History = History()) -> Data:  # noqa: B008
        """Return a successor without the fields that the page has removed."""
        return self._apply(self.removed, successor, history)

    def can_take_over(self, successor: Data, history: History = History()) -> bool:  # noqa: B008
        """Return True if the page has itself loaded or overwritten every value of the successor, except for a user."""
        merged = self.merge(successor, history)
        has_new_values = self._format.changed_names(self._data, merged) & merged.keys()
        return not (has_new_values or self.logs_in(successor) or self._has_new_user(successor))

    def restart(self, successors: list[Data]) -> Data:
        """Return the separate session of a login: its own fields, and the loaded ones that every successor has kept."""
        lost = {name for other in successors or [{}] for name in self._format.changed_names(self._loaded, other)}
        lost -= {*self.written, self._format.expiry_field}
        return {name: value for name, value in self._data.items() if name not in lost}

    def supersede(self, successor: Data) -> Data | None:
        """Return None for a successor that the page's login ends. Its cookie could otherwise replace the login's."""
        return successor if self._has_new_user(successor) else None

    def _is_outdated(self, stored: Data, history: History) -> bool:
        """Return True if the page's assignments may belong to another user than those of the stored session."""
        loaded = _present(self._loaded) - self._ignored
        theirs = self._format.changed_names(self._loaded, stored) - self._ignored
        inputs = set(self._inputs)
        if LISTED in inputs and SWEPT not in self.written:
            inputs |= self._loaded.keys() ^ stored.keys()
        if not self._changed & loaded:  # The page replaces no user, so the fields that it found absent are no rights.
            inputs &= loaded
        inputs -= self.written - self._changed - self._loaded.keys()  # The page removes these, whatever their value.
        inputs |= self._assigned - loaded  # Two logins add the same field.
        times = {name for name in self._changed if type(stored.get(name)) is float}  # Such a field names no user.
        conflicts = theirs & self._format.changed_names(self._data, stored) - times
        if conflicts & (inputs | self.written - self._changed) & loaded - _present(stored):  # It may be a logout.
            return True
        # If the page overwrites all assignments of the others, nothing of another user remains.
        return bool(conflicts & inputs and theirs & _present(self._sweep(self.written, stored, history)) - self.written)

    def _apply(self, written: set[Any], stored: Data, history: History) -> Data:
        fields = self._user_fields(stored)
        stored = self._sweep(written, stored, history)
        if not fields and self._missed(stored) - self._loaded.keys():
            # Removing only some additions could leave a right without a user.
            written = written & (self._loaded.keys() | self._data.keys())
        written = written - (fields & self._refreshed & self._differing_users(self._loaded, stored))
        differing = self._differing_users(self._data, stored)
        their_user = fields & _present(stored)
        contested = written & differing & their_user
        replaces_user = contested & self._data.keys() - self.removed
        if not (replaces_user or self.logs_in(stored)):  # Repeating the loaded user must not undo a logout.
            repeated = (self._loaded.keys() - self._changed) | (fields - self._assigned)
            written = written - (repeated - _present(stored))
        if replaces_user:  # The page's login replaces another, but undoes no removal.
            stored = self._revert(stored, _present(stored))
        elif contested:  # The page logs out. A field or value that it has never seen may be a right of that user.
            stored = self._revert(stored, self._missed(stored))
        elif (fields & _present(self._data) & differing) - written:  # Another page has replaced or removed the user.
            untouched = _present(stored) - self._format.changed_names(self._loaded, stored)
            written = set() if their_user else written - (_present(self._data) - untouched)
        kept = {name: value for name, value in stored.items() if name not in written}
        return kept | {name: value for name, value in self._data.items() if name in written}

    def _missed(self, stored: Data) -> set[str]:
        """Return the fields that the page has read and left, and that other pages have assigned since."""
        theirs = self._format.changed_names(self._loaded, stored) & _present(stored) - self._ignored - self.written
        return theirs if LISTED in self._read else theirs & self._read

    def _revert(self, stored: Data, names: set[str]) -> Data:
        """Return a session without the fields that other pages have added, and with the loaded values of `names`."""
        return {name: self._loaded[name] if name in names else stored[name] for name in stored if name in self._loaded}

    def _sweep(self, written: set[Any], stored: Data, history: History) -> Data:
        """Remove the fields of other pages, if this one may have missed the rights of an unknown user."""
        if self._user_fields(stored):
            return stored
        theirs = self._format.changed_names(self._loaded, stored)
        kept = _present(stored) - self._ignored
        removed = self.removed & kept & (self._loaded or stored).keys()
        missed = self._missed(stored)
        if not (removed & theirs or history.depends(missed, on=removed)):  # The page is no logout.
            added = missed - _present(self._loaded)
            replaced = {name for name in written & self._changed & kept if not isinstance(stored[name], list)}
            missed = added if history.depends(added, on=replaced - theirs) else set()
        if not (missed or SWEPT in written):
            return stored
        unseen = self._format.changed_names(self._data, stored) - self._loaded.keys() - self._ignored | missed
        return {name: value for name, value in stored.items() if name not in unseen}

    def _user_fields(self, *others: Data) -> frozenset[str]:
        """Return the first group of fields that any of the sessions uses, or else the last."""
        present = set().union(*map(_present, [self._loaded, self._data, *others]))
        return next((group for group in self._format.user_fields if group & present), self._format.user_fields[-1])

    def _has_new_user(self, other: Data) -> bool:
        return bool(self._user_fields(other) & _present(other) & self._differing_users(self._loaded, other))

    def _differing_users(self, before: Data, after: Data) -> set[str]:
        """Return the fields that differ, except for those in which a loaded user has only changed tokens or times."""
        same = _same_users(before, after) & _same_users(self._loaded, after)
        return self._format.changed_names(before, after) - same


def _same_ids(before: Data, after: Data, *, if_unknown: bool = True) -> set[str]:
    """Return the fields whose two dicts have the same ID. `if_unknown` applies if they share no such key."""
    names = set()
    for name, old in before.items():
        if isinstance(old, dict) and isinstance(new := after.get(name), dict):
            matches = (old[key] == new[key] for key in ID_KEYS if old.get(key) is not None and key in new)
            if next(matches, if_unknown):
                names.add(name)
    return names


def _same_users(before: Data, after: Data) -> set[str]:
    """Return the fields whose two dicts have the same ID, and differ only in tokens and times."""
    names = _same_ids(before, after, if_unknown=False)
    return {name for name in names if _attributes(before[name]) == _attributes(after[name])}


def _attributes(user: Data) -> Data:
    return {key: value for key, value in user.items() if not TOKEN_OR_TIME.search(str(key))}


def _present(data: Data) -> set[str]:
    """Return the fields that have a value. Sites also log out by assigning None, False or an empty string."""
    return {name for name, value in data.items() if not isinstance(value, bool | str | None) or value}
