"""The steps of a user's visit, and a browser that takes them and records what the user sees."""

import json
import secrets
from collections import Counter
from contextvars import Context, ContextVar
from dataclasses import dataclass
from http.cookies import SimpleCookie

from support.web_comparison.runner import WAITS, Wait

# What a view can do in any framework. `Browser` implements "read", and each site adds further actions.
ACTIONS = {
    "log in": lambda session: session.update({"user": "ada"}),
    "remove user": lambda session: session.pop("user", None),
    "add item": lambda session: session.update({"cart": [*session.get("cart", []), "tea"]}),
    "add item in place": lambda session: session.get("cart", []).append("milk"),
    "use integer key": lambda session: session.update({"quantities": {7: 1}}),
    "flash": lambda session: session.update({"message": "Done"}),
    "remove flash": lambda session: session.pop("message", None),
    "clear": lambda session: session.clear(),
}
EVERY_FIELD = "*"
# The field that an action assigns, even if it already has that value.
ASSIGNED_BY = {
    "log in": "user",
    "add item": "cart",
    "use integer key": "quantities",
    "flash": "message",
    "toggle permanent": "_permanent",
    **dict.fromkeys(["clear", "log out", "log out asynchronously"], EVERY_FIELD),
    **{f"expire {when}": "_session_expiry" for when in ("when idle", "at a date", "in the past", "with the browser")},
}
assigned = ContextVar("the fields that the current page has assigned since its last save")
COMMON_VIEWS = [
    ["log in", "new ID"],
    ["clear", "new ID", "log in"],
    ["log out"],
    ["log out", "flash"],
    ["add item"],
    ["add item", "save", "add item"],
    ["flash", "save", "remove flash"],
]


class Page:
    """A request. Its view takes steps too: named actions, a `Wait`, or a `Page` that a second tab loads meanwhile."""

    def __init__(self, *steps):
        self.steps = steps

    def __repr__(self):
        return f"Page({', '.join(map(repr, self.steps))})"


@dataclass
class Setting:
    """A deployment that changes one setting."""

    name: str
    value: object


@dataclass
class Cookie:
    """The browser switches to an "unknown" session ID, or to its "previous" one."""

    kind: str


class SessionSite:
    """A site with one store. A subclass defines `page(cookie, view)`, which returns the status and `Set-Cookie`."""

    actions = ACTIONS
    choices = {}  # The values of each setting, beginning with its default.

    def __init__(self, clock, *, cluster=None, rules=None):
        """Use zdynamo if there is a cluster, and otherwise the reference with these rules."""
        self.clock = clock
        self.cluster = cluster
        self.rules = rules
        self.settings = {name: values[0] for name, values in self.choices.items()}
        self.changes = Counter()
        self.expiries_s = {}
        self.successors = {}  # The new IDs of each replaced ID.

    def run(self, steps):
        browser = Browser(self)
        browser.take(steps)
        return browser.seen

    @classmethod
    def random_steps(cls, random):
        steps = [Setting(name, random.choice(values)) for name, values in cls.choices.items()]
        steps.append(Page("read", *random.choice([["log in"], *COMMON_VIEWS])))
        for _ in range(14):
            name = random.choice(["lifetime", *cls.choices])
            setting = Setting(name, random.choice(cls.choices[name]))
            cookie = Cookie(random.choice(["unknown", "previous", "previous"]))
            candidates = [cls._random_page(random), random.choice(WAITS), setting, cookie]
            steps += random.choices(candidates, weights=[11, 4, 3, 1])
        return [*steps, Page("read"), Cookie("previous"), Page("read")]

    @classmethod
    def _random_page(cls, random):
        unusual_view = random.choices(list(cls.actions), k=random.randint(1, 3))
        steps = list(random.choice([[], random.choice(COMMON_VIEWS), unusual_view]))
        if random.random() < 0.2:
            steps.insert(random.randint(0, len(steps)), cls._random_page(random))
        if random.random() < 0.1:
            steps.insert(random.randint(0, len(steps)), random.choice(WAITS))
        return Page("read", *steps) if random.random() < 0.9 else Page(*steps)


class Browser:
    """Keeps a cookie beyond its age, so that only the store can end a session."""

    def __init__(self, site):
        self.seen = []
        self._site = site
        self._cookie = ""
        self._session_ids = []

    def take(self, steps, session=None):
        for step in steps:
            match step:
                case Page():
                    Context().run(self._load, step)
                case Wait(seconds):
                    self._site.clock.now_s += seconds
                    if self._site.cluster:
                        self._site.cluster.wait(seconds)
                case Setting(name, value):
                    self._site.settings[name] = value
                case Cookie("unknown"):
                    self._keep(secrets.token_hex(16))
                case Cookie("previous"):
                    self._cookie = next((each for each in reversed(self._session_ids) if each != self._cookie), "")
                case "read":
                    self.seen.append(repr({key: session[key] for key in sorted(session.keys())}))
                case _:
                    self._site.actions[step](session)
                    assigned.get().update({ASSIGNED_BY.get(step)} - {None})

    def _load(self, page):
        assigned.set(set())
        status, header = self._site.page(self._cookie, lambda session: self.take(page.steps, session))
        self.seen.append(f"status {status}")
        for cookie in SimpleCookie(header).values():
            if " 1970 " in cookie["expires"]:
                self._cookie = ""
                self.seen.append("cookie deleted")
            else:
                self._keep(cookie.value)
                number = self._session_ids.index(cookie.value)  # The IDs themselves are random.
                self.seen.append(f"cookie {number}, max-age={cookie['max-age']}, expires={bool(cookie['expires'])}")

    def _keep(self, session_id):
        self._cookie = session_id
        if session_id not in self._session_ids:
            self._session_ids.append(session_id)


class PageHistory:
    """What one page has loaded from a reference or saved in it. It implements the rules that frameworks share."""

    def __init__(self, site, expiry_field, encode=json.dumps, decode=json.loads):
        self._expiry_field = expiry_field
        self._encode = encode
        self._decode = decode
        self._rules = site.rules
        self._changes = site.changes  # The number of saves that have changed each session, by any page.
        self._clock = site.clock
        self._expiries_s = site.expiries_s
        self._successors = site.successors
        self._loaded_expiries_s = {}  # Of the sessions that this page has not saved.
        self._data = {}
        self._changes_seen = {}

    def record(self, session_id, data):
        self._data[session_id] = self._encode(data)
        self._changes_seen[session_id] = self._changes[session_id]
        self._loaded_expiries_s[session_id] = self._expiries_s.get(session_id, 0)

    def skips_save(self, session_id, data, ttl_s):
        has_assigned = assigned.get() - {"_permanent"}
        extension_s = self._clock.now_s + ttl_s - self._loaded_expiries_s.get(session_id, 0)
        is_unchanged = not self.is_changed(session_id, data) and not (self._is_outdated(session_id) and has_assigned)
        return is_unchanged and abs(extension_s) < ttl_s / 100 and "early-expiry" in self._rules

    def is_changed(self, session_id, data):
        return self._encode(data) != self._data.get(session_id)

    def has_removed_field(self, session_id, data):
        return session_id in self._data and bool(self._decode(self._data[session_id]).keys() - data.keys())

    def would_recreate(self, session_id, *, is_stored):
        return session_id in self._data and not is_stored and "deleted-session" in self._rules

    def plan_save(self, session_id, data, ttl_s, stored):
        """Record a save. Return the data and TTL to store, or None if the stored session stays as it is."""
        is_changed = self.is_changed(session_id, data)
        merged = data
        self._loaded_expiries_s[session_id] = 0
        if stored is not None and self._is_outdated(session_id) and "concurrent-save" in self._rules:
            if not (is_changed or assigned.get()):
                return None
            merged = self._merge(session_id, data, stored, assigned.get() & {*stored, EVERY_FIELD})
            if merged.get(self._expiry_field) != data.get(self._expiry_field):
                ttl_s = self._expiries_s[session_id] - self._clock.now_s
            is_changed = True
        self._changes[session_id] += is_changed
        self._data[session_id] = self._encode(data)
        if merged is data:
            self._changes_seen[session_id] = self._changes[session_id]
        self._expiries_s[session_id] = self._clock.now_s + ttl_s
        return merged, ttl_s

    def plan_move(self, session_id, data, read):
        """Return the data for a new ID. It is `data` itself unless another page has intervened."""
        stored = read(session_id)
        is_undisturbed = stored is not None and not self._is_outdated(session_id)
        if session_id not in self._data or is_undisturbed or "concurrent-new-id" not in self._rules:
            return data
        if stored is None:
            if EVERY_FIELD in assigned.get():
                self.unlink(session_id)
            kept = self._unchanged(self._decode(self._data[session_id]), session_id, read)
            return self._merge(session_id, data, kept, assigned.get() | {self._expiry_field})
        return self._merge(session_id, data, stored, assigned.get() & {*stored, EVERY_FIELD})

    def link(self, session_id, new_id):
        if session_id in self._data and EVERY_FIELD not in assigned.get():
            self._successors.setdefault(session_id, []).append(new_id)

    def unlink(self, session_id):
        self._successors.pop(session_id, None)

    def discard_save(self, session_id, data):
        if self.is_changed(session_id, data) or EVERY_FIELD in assigned.get():
            self.unlink(session_id)

    def _unchanged(self, fields, session_id, read):
        """Return the fields that the session has, or else all its successors."""
        stored = read(session_id)
        if stored is None and session_id in self._successors:
            for successor in self._successors[session_id]:
                fields = self._unchanged(fields, successor, read)
            return fields
        return {name: value for name, value in fields.items() if (name, value) in (stored or {}).items()}

    def forget(self, session_id):
        self._data.pop(session_id, None)

    def record_outdated(self, session_id, data):
        self.record(session_id, data)
        self._changes[session_id] += 1
        self._loaded_expiries_s[session_id] = 0

    def _is_outdated(self, session_id):
        return session_id in self._data and self._changes_seen[session_id] != self._changes[session_id]

    def _merge(self, session_id, data, stored, names):
        if EVERY_FIELD in names:
            return data
        loaded = self._decode(self._data[session_id])
        own = self._decode(self._encode(data))
        merged = dict(stored)
        for name in loaded | own | dict.fromkeys(names):
            if name in names or own.get(name) != loaded.get(name):
                merged.pop(name, None)
                merged |= {name: data[name]} if name in data else {}
        return merged


class VirtualRedis:
    """The three commands that the Redis stores of Flask-Session and starsessions send, in virtual time."""

    def __init__(self, clock):
        self._clock = clock
        self._entries = {}

    def get(self, name):
        value, expires_s = self._entries.get(name, (None, 0))
        return value if self._clock.now_s < expires_s else None

    def set(self, name, value, ex):
        assert ex > 0, "Redis refuses this TTL"
        self._entries[name] = value, self._clock.now_s + ex

    def delete(self, name):
        self._entries.pop(name, None)
