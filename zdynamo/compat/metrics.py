"""The metric names and labels of 0.1, derived from the current metrics."""

from collections.abc import Iterable, Iterator

from prometheus_client.core import CounterMetricFamily, Metric

PREFIX = "zdynamo_"
FORMER_NAMES = {  # Current name to the name in 0.1, both without the prefix and `_total`.
    "converged_age_seconds": "alike_age_seconds",
    "exchanged_records": "compared_records",
    "exchanges": "compared_partitions",
    "exchanges_differing": "compared_differing",
    "hints_replayed": "hints_handed_over",
    "lww_conflicts": "lww_discarded",
    "partitions_differing": "differences",
    "partitions_differing_seconds": "difference_oldest_seconds",
    "partitions_quarantined": "partitions_set_aside",
    "partitions_recovering": "partitions_unsettled",
    "received": "taken",
    "requests_coordinated": "coordinated",
    "requests_forwarded": "forwarded",
    "requests_in_progress": "requests_unanswered",
    "requests_in_progress_bytes": "requests_unanswered_bytes",
    "requests_rejected": "turned_away",
    "sloppy_quorums": "sloppy",
    "transfer_pages": "pulled_pages",
    "transfer_records": "pulled_records",
    "transfer_skipped": "pulled_skipped",
}
# Values of the labels `from` and `to`, mapped to the values of 0.1's label `channel`.
RECEIVED_CHANNELS = {"peers": "inbox", "clients": "requests"}
DROPPED_CHANNELS = {"peers": "peer", "clients": "answers", "router_thread": "news", "process_thread": "mail"}


def with_former_metrics(families: Iterable[Metric]) -> Iterator[Metric]:
    """Yield each metric with the labels that it had in 0.1, followed by its alias if it was renamed."""
    for family in families:
        name = family.name.removeprefix(PREFIX)
        if name == "dropped":  # One series has both labels, because a second series would double sums.
            family.samples = [
                sample._replace(labels=sample.labels | _channel(DROPPED_CHANNELS, sample.labels["to"]))
                for sample in family.samples
            ]
        elif name == "digest_info":
            members = [sample for sample in family.samples if sample.labels["of"] == "members"]
            family.samples += [sample._replace(labels=sample.labels | {"of": "table"}) for sample in members]
        yield family
        if name in FORMER_NAMES:
            yield _alias(family, name)
    yield CounterMetricFamily(f"{PREFIX}commits_failed", "Always 0, because a failed commit stops the node.", 0)


def _alias(family: Metric, name: str) -> Metric:
    suffix = "_total" if family.type == "counter" else ""
    alias = Metric(PREFIX + FORMER_NAMES[name], f"Alias of `{family.name}{suffix}`.", family.type)
    for sample in family.samples:
        labels = _channel(RECEIVED_CHANNELS, sample.labels["from"]) if name == "received" else sample.labels
        alias.add_sample(alias.name + suffix, labels, sample.value)
    return alias


def _channel(channels: dict[str, str], value: str) -> dict[str, str]:
    return {"channel": channels.get(value, value)}
