"""The OpenAPI document, held against the application by schemathesis; and the page that shows it."""

import json
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from support.asgi import Http
from support.http_server import RunningServer, http_server

from zdynamo.http.app import OPERATIONS as DESCRIBED
from zdynamo.http.framework.openapi import document
from zdynamo.testkit.cluster import InProcessCluster

if TYPE_CHECKING:
    import schemathesis

EXAMPLES = 12  # of each operation, and the same each time
API = json.loads(document(DESCRIBED))
OPERATIONS = [(method, path) for path, item in API["paths"].items() for method in item if method != "parameters"]
ENDLESS = "/v1/events"  # unless it is told when to end


def has_wrong_requests(method: str, path: str) -> bool:
    item = API["paths"][path]
    return bool(item.get("parameters") or item[method].get("parameters") or item[method].get("requestBody"))


@pytest.fixture(scope="module")
def place(cluster: InProcessCluster) -> Iterator[RunningServer]:
    with http_server(cluster) as made:
        yield made


@pytest.fixture(scope="module")
def api() -> "schemathesis.BaseSchema":
    import schemathesis  # takes longer than all other imports of all tests together

    return schemathesis.openapi.from_dict(API)


@pytest.mark.parametrize(
    ("mode", "method", "path"),
    [("positive", *operation) for operation in OPERATIONS]
    + [("negative", *operation) for operation in OPERATIONS if has_wrong_requests(*operation)],
)
def test_the_application_keeps_to_the_document(
    mode: str, method: str, path: str, api: "schemathesis.BaseSchema", place: RunningServer
) -> None:
    from schemathesis import GenerationMode
    from schemathesis.checks import not_a_server_error
    from schemathesis.specs.openapi.checks import positive_data_acceptance

    # a document cannot say which R, W and contexts a cluster takes; 503 and 504 are answers
    not_asked = [positive_data_acceptance, not_a_server_error]

    @given(case=api[path][method].as_strategy(generation_mode=GenerationMode(mode)))
    @settings(
        max_examples=EXAMPLES,
        derandomize=True,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    def holds(case: "schemathesis.Case") -> None:
        if path == ENDLESS:
            case.query = {"limit": 1, **(case.query or {})} if mode == "negative" else {"limit": 1}
        answer = case.call_and_validate(base_url=place.url, excluded_checks=not_asked)

        assert answer.status_code != 500

    holds()


def test_each_operation_is_described_once_with_a_name_of_its_own() -> None:
    names = [operation.name for operation in DESCRIBED]

    assert len(OPERATIONS) == len(set(names)) == len(names)


def test_the_document_is_served(http: Http) -> None:
    served = http.get("/openapi.json")

    assert served.body == document(DESCRIBED)
    assert served.json["openapi"] == "3.1.0"


def test_the_page_needs_nothing_from_elsewhere(http: Http) -> None:
    page = http.get("/docs")

    assert (page.status, page.headers["content-type"]) == (200, "text/html; charset=utf-8")
    assert not re.search(rb"https?://|//[a-z]+\.", page.body)
    assert "default-src 'self'" in page.headers["content-security-policy"]
