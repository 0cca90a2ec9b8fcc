"""Judges the pages of one site around one outage. It knows nothing about the servers."""

from collections.abc import Iterator, Sequence
from http import HTTPStatus
from statistics import median
from typing import Literal

from msgspec import Struct

# `plain` needs no store, `cache` makes ten cache calls whose errors are ignored, and `session` changes a session.
Kind = Literal["plain", "cache", "session"]

SETTLING_SECONDS = 15.0  # The medians cover the pages that are due from this time until the outage ends.
MEDIAN_LIMITS_MS: dict[Kind, float] = {"plain": 50, "cache": 500}
RECOVERY_LIMIT_SECONDS = 2.0
SLOW_SECONDS = 1.0  # A site has not recovered while a page takes this long.


class Sample(Struct, kw_only=True):
    """One page. Its times, and those of `History`, are from the same clock."""

    kind: Kind
    due_s: float
    done_s: float
    status: int = HTTPStatus.OK  # Zero if there was no complete response.
    has_data: bool = True  # Whether it found its user or all its cache entries.
    visitor: str = ""

    @property
    def is_ok(self) -> bool:
        return self.status == HTTPStatus.OK

    @property
    def is_working(self) -> bool:
        return self.is_ok and self.has_data

    @property
    def is_logout(self) -> bool:
        return self.kind == "session" and self.is_ok and not self.has_data

    @property
    def is_delayed_or_failed(self) -> bool:
        """False for a prompt page of a logged-out user, who stays logged out after the site has recovered."""
        return self.latency_s >= SLOW_SECONDS or not (self.is_working or self.is_logout)

    @property
    def latency_s(self) -> float:
        return self.done_s - self.due_s


class History(Struct, kw_only=True):
    samples: Sequence[Sample]
    began_s: float
    ended_s: float  # The servers were then started, resumed or reconnected.
    recovered_s: float  # The store then acknowledged the write of a new client.
    killed_workers: int = 0


class OutageVerdict(Struct, kw_only=True):
    medians_ms: dict[Kind, float]
    slowest_plain_ms: float  # Includes the beginning of the outage.
    recovery_s: float  # From the store's recovery to the end of the last page that was slow or did not work.
    killed_workers: int
    logouts: int
    problems: list[str] = []


def judge_outage(history: History, *, is_timed: bool = True) -> OutageVerdict:
    """Judge a history. The limits of the medians and of the recovery apply only if `is_timed`."""
    samples = history.samples
    affected = [each for each in samples if each.is_delayed_or_failed]
    verdict = OutageVerdict(
        medians_ms=dict(_find_medians(history)),
        slowest_plain_ms=max((1000 * each.latency_s for each in samples if each.kind == "plain"), default=0.0),
        recovery_s=max([0.0, *(each.done_s - history.recovered_s for each in affected)]),
        killed_workers=history.killed_workers,
        logouts=len({each.visitor for each in samples if each.is_logout}),
    )
    verdict.problems += _find_harms(history, verdict)
    if is_timed:
        verdict.problems += _find_delays(history, verdict)
    return verdict


def _find_medians(history: History) -> Iterator[tuple[Kind, float]]:
    late = [each for each in history.samples if history.began_s + SETTLING_SECONDS <= each.due_s < history.ended_s]
    for kind in sorted({each.kind for each in late}):
        yield kind, 1000 * median(each.latency_s for each in late if each.kind == kind)


def _find_harms(history: History, verdict: OutageVerdict) -> Iterator[str]:
    during = [each for each in history.samples if history.began_s <= each.due_s and each.done_s < history.ended_s]
    counts = {
        "killed workers": verdict.killed_workers,
        "unwanted logouts": verdict.logouts,
        "failed pages without a session": sum(each.kind != "session" and not each.is_ok for each in history.samples),
        "pages that stored data during the outage": sum(each.kind != "plain" and each.is_working for each in during),
    }
    yield from (f"{harm}: {count}" for harm, count in counts.items() if count)
    working = {each.kind for each in history.samples if each.is_working and each.due_s >= history.recovered_s}
    for kind in sorted({each.kind for each in history.samples} - working):
        yield f"no {kind} page worked after the outage"


def _find_delays(history: History, verdict: OutageVerdict) -> Iterator[str]:
    for kind in sorted({each.kind for each in history.samples} & MEDIAN_LIMITS_MS.keys()):
        median_ms = verdict.medians_ms.get(kind)
        if median_ms is None:
            yield f"no {kind} page was due after {SETTLING_SECONDS:g} s of the outage: use a longer outage"
        elif median_ms >= MEDIAN_LIMITS_MS[kind]:
            yield f"the median {kind} page took {median_ms:,.0f} ms, but must be below {MEDIAN_LIMITS_MS[kind]:g} ms"
    if verdict.recovery_s > RECOVERY_LIMIT_SECONDS:
        yield f"pages worked {verdict.recovery_s:.1f} s after the store, but the limit is {RECOVERY_LIMIT_SECONDS:g} s"
