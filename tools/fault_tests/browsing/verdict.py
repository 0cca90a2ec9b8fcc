"""Judges the pages that users saw. It knows nothing about the servers."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from http import HTTPStatus
from typing import Literal

from harness.measurement import percentile
from msgspec import Struct

# `race` adds an item in a second tab during the logout. `replay` sends a cookie again after its logout.
Action = Literal["arrive", "login", "add", "view", "race", "logout", "replay"]
Harm = Literal["failed pages", "unwanted logouts", "undone logouts", "lost saves", "undone raced logouts"]

HEALTHY = "none"  # The fault of the pages before the first fault, and after the last recovery.


class Page(Struct, kw_only=True):
    """One request and its response."""

    visitor: str  # The user name, which is unique to one visit.
    action: Action
    item: str = ""
    status: int = HTTPStatus.OK  # Zero if there was no complete response.
    user: str | None = None  # The user and the cart that the site found in the session, before the action.
    cart: list[str] = []
    fault: str = HEALTHY  # The latest fault when the response arrived, or without one, when the request was sent.
    is_interrupted: bool = False  # Django's `SessionInterrupted`, its correct response to a save after a logout.
    due_s: float = 0.0  # The scheduled time, since the start of the run.
    latency_ms: float = 0.0

    @property
    def is_ok(self) -> bool:
        return self.status == HTTPStatus.OK


class Figures(Struct, kw_only=True):
    pages: int
    failed_pages: int
    unwanted_logouts: int
    undone_logouts: int
    lost_saves: int
    undone_raced_logouts: int  # The session returned with the item that a second tab saved during the logout.
    p50_ms: float
    p99_ms: float
    p999_ms: float
    max_ms: float


class Verdict(Struct, kw_only=True):
    total: Figures
    by_fault: dict[str, Figures]
    races: int  # Saves of a second tab that had loaded the session before its logout.
    problems: list[str]


def judge(pages: Sequence[Page], *, p999_limit_ms: float = 0) -> Verdict:
    """Judge the pages of one site, which are in order within each visit.

    Every harm is a problem. A limit of zero is not checked.
    """
    visits = defaultdict(list)
    for page in pages:
        visits[page.visitor].append(page)
    harms = [found for visit in visits.values() for found in find_harms(visit)]
    total = _summarize(pages, Counter(harm for harm, _ in harms))
    by_fault = {}
    problems = []
    for fault in dict.fromkeys(page.fault for page in pages):
        counts = Counter(harm for harm, page in harms if page.fault == fault)
        by_fault[fault] = _summarize([page for page in pages if page.fault == fault], counts)
        problems += [f"{harm}: {count} (fault: {fault})" for harm, count in counts.items()]
    if foreign := sum(page.user not in (None, page.visitor) for page in pages):
        problems.append(f"pages with another user's session: {foreign}")
    if not any(page.action == "replay" and page.is_ok for page in pages):
        problems.append("no user completed a visit")
    if 0 < p999_limit_ms <= total.p999_ms:
        problems.append(f"the p99.9 is {total.p999_ms:,.0f} ms, but must be below {p999_limit_ms:g} ms")
    races = sum(page.is_interrupted or page.user is not None for page in pages if page.action == "race")
    return Verdict(total=total, by_fault=by_fault, races=races, problems=problems)


def find_harms(visit: Sequence[Page]) -> Iterator[tuple[Harm, Page]]:
    """Yield each harm once, with the page that revealed it. A failed page may or may not have had its effect."""
    expected: Literal["in", "out", "either"] = "either"
    saved: set[str] = set()
    raced = {page.item for page in visit if page.action == "race"}
    for page in visit:
        if not page.is_ok and not page.is_interrupted:
            yield "failed pages", page
        if page.is_ok and page.action != "race":  # The second tab may load the session before or after the logout.
            if expected == "out" and (page.user is not None or page.cart):
                yield ("undone raced logouts" if raced.intersection(page.cart) else "undone logouts"), page
                expected = "either"
            elif expected == "in" and page.user != page.visitor:
                yield "unwanted logouts", page
                expected = "either"
            elif expected == "in":
                for item in saved.difference(page.cart):
                    yield "lost saves", page
                    saved.remove(item)
        if page.action == "logout":
            expected = "out" if page.is_ok else "either"
        elif page.action == "login" and page.is_ok:
            expected = "in"
        elif page.action == "add" and page.is_ok:
            saved.add(page.item)


def _summarize(pages: Sequence[Page], harms: Counter[Harm]) -> Figures:
    latencies = [page.latency_ms for page in pages]
    return Figures(
        pages=len(pages),
        failed_pages=harms["failed pages"],
        unwanted_logouts=harms["unwanted logouts"],
        undone_logouts=harms["undone logouts"],
        lost_saves=harms["lost saves"],
        undone_raced_logouts=harms["undone raced logouts"],
        p50_ms=percentile(latencies, 0.5),
        p99_ms=percentile(latencies, 0.99),
        p999_ms=percentile(latencies, 0.999),
        max_ms=max(latencies, default=0.0),
    )
