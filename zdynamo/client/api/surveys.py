"""The surveys with which a client lists many partitions per request. It requests pages for those that they omit."""

from itertools import compress, repeat
from operator import contains, not_

from msgspec.structs import replace

from zdynamo.protocol.client import (
    SURVEY_LEVEL,
    SURVEY_PARTITIONS,
    SURVEY_PARTITIONS_MAX,
    KeysListed,
    KeysSurveyed,
    SurveyKeys,
    Topology,
)

# A survey that stops within fewer partitions has wasted much of its work on the one in which it stopped. The next
# partitions are then left to pages.
PROGRESS_PARTITIONS_MIN = 4
SKIPPED_PARTITIONS = 128

EMPTY_PAGE = KeysListed(bytes(16), (), b"", more=False)


def survey_width(topology: Topology) -> int:
    """Return the number of consecutive partitions that one survey can cover."""
    return SURVEY_PARTITIONS if topology.level.active < SURVEY_LEVEL else SURVEY_PARTITIONS_MAX


def plan_surveys(survey: SurveyKeys, topology: Topology, *, first: int = 0) -> list[SurveyKeys]:
    """Return copies of a survey that cover the partitions from `first` on, in the order of their first partitions.

    The partitions of each have a common owner, which can read all their values.
    """
    count, width = topology.constants.partitions, survey_width(topology)
    windows = [tuple(range(start, count)[:width]) for start in range(first, count, width)]
    if topology.level.active < SURVEY_LEVEL:  # A node covers consecutive partitions, whichever are named.
        return [_covering(survey, each) for each in windows]
    places, surveys = topology.layout.places, []
    alive = {member.record.id for member in topology.members if member.state == "alive"}
    usable = {place for place, member in enumerate(topology.layout.members) if member.id in alive}
    for window in windows:
        rest = window
        while rest:
            candidates = [owner for owner in places[rest[0]] if owner in usable]
            shares = [list(map(contains, map(places.__getitem__, rest), repeat(owner))) for owner in candidates]
            share = max(shares, key=sum, default=[True] * len(rest))
            surveys.append(_covering(survey, tuple(compress(rest, share))))
            rest = tuple(compress(rest, map(not_, share)))
    return surveys


def continuation(survey: SurveyKeys, outcome: object) -> list[SurveyKeys]:
    """Return the survey of the partitions that a node has not reached, if one is worthwhile."""
    unread = outcome.unread if isinstance(outcome, KeysSurveyed) else 0
    reached = len(survey.partitions) - unread
    rest = survey.partitions[reached if reached >= PROGRESS_PARTITIONS_MIN else max(reached, SKIPPED_PARTITIONS) :]
    return [_covering(survey, rest)] if rest else []


def surveyed_pages(survey: SurveyKeys, outcome: object) -> dict[int, KeysListed]:
    """Return the only page of each requested partition that a survey has listed. After a failure, there are none."""
    if not isinstance(outcome, KeysSurveyed):
        return {}
    listed = dict(outcome.partitions)
    pages = dict.fromkeys(filter(listed.__contains__, survey.partitions), EMPTY_PAGE)
    return pages | {each: KeysListed(outcome.request, listed[each], b"", False) for each in filter(listed.get, pages)}


def _covering(survey: SurveyKeys, partitions: tuple[int, ...]) -> SurveyKeys:
    return replace(survey, partition=partitions[0], partitions=partitions)
