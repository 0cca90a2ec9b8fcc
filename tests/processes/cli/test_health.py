"""`zdynamo health`, the health check of the container image, against a real node."""

import pytest
import trustme
from harness.cluster import wait_until
from support.cli import as_text, zdynamo

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_health_follows_the_port_and_scheme_of_the_node(nodes, tmp_path, scheme):
    certificate, config = tmp_path / "http.pem", tmp_path / "node.toml"
    trustme.CA().issue_cert("db1.example").private_key_and_cert_chain_pem.write_to_path(certificate)
    config.write_text(f'[security]\nhttp_certificate = "{certificate}"\n' if scheme == "https" else "")
    environment = {"ZDYNAMO_NODE_PORT": str(nodes.port(0)), "ZDYNAMO_NODE_BIND": "*"}

    stopped = as_text(zdynamo("health", "--json", **environment))
    nodes.start("db1", 0, "--found", "--http=process", f"--config={config}", memory=True)

    assert (stopped.returncode, stopped.stdout) == (1, '{"healthy": false}\n')
    wait_until(lambda: zdynamo("health", **environment).returncode == 0)
