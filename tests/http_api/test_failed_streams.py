"""A response that fails after its status was sent does not end like a complete one."""

import json
import ssl
from http.client import HTTPConnection, IncompleteRead

import pytest
import trustme
from support.http_server import WITHIN_S, http_server
from support.partial_outage import KEYS, cluster_without_some_keys

LISTING = "/v1/buckets/default/keys?timeout_ms=300"


@pytest.fixture(scope="module")
def cluster():
    with cluster_without_some_keys() as cluster:
        yield cluster


def read_aborted(cluster, method, path, body=None):
    """Return the body of a 200 response that lacks its last chunk."""
    with http_server(cluster) as server:
        connection = HTTPConnection("127.0.0.1", server.port, timeout=WITHIN_S)
        connection.request(method, path, body)
        with connection.getresponse() as response, pytest.raises(IncompleteRead) as aborted:
            assert response.status == 200
            response.read()
        connection.close()
    return aborted.value.partial


def test_a_failed_listing_reports_its_error_and_cursor_and_is_aborted(cluster):
    first, *_, last = map(json.loads, read_aborted(cluster, "GET", LISTING).splitlines())

    assert first["key"] in KEYS
    assert (list(last), last["done"]) == (["cursor", "done", "error"], False)


@pytest.mark.slow
def test_a_bulk_get_that_fails_after_its_status_has_all_results_and_is_aborted(cluster, monkeypatch):
    monkeypatch.setattr("zdynamo.http.framework.responses.BUFFER_BYTES", 1)
    body = json.dumps({"operations": [{"op": "get", "key": key} for key in KEYS]})

    answers = json.loads(read_aborted(cluster, "POST", f"{LISTING}&pr=1", body))["answers"]

    assert [answer["key"] for answer in answers] == KEYS
    assert any(answer["status"] >= 429 for answer in answers)


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "TLS"])
def test_over_http_10_only_a_failed_listing_resets_the_connection(cluster, has_tls):
    serving, trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority = trustme.CA()
    authority.issue_cert("localhost").configure_cert(serving)
    authority.configure_trust(trusting)

    def read(path):
        connection = server.connect()
        if has_tls:
            connection = trusting.wrap_socket(connection, server_hostname="localhost", suppress_ragged_eofs=False)
        with connection, connection.makefile("rb") as response:
            connection.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            return response.read()

    with http_server(cluster, tls=serving if has_tls else None) as server:
        assert read(f"{LISTING}&limit=1").endswith(b'"done":false}\n')
        with pytest.raises((ConnectionResetError, ssl.SSLEOFError)):
            read(LISTING)
