"""The files in configs/deploy use valid settings, commands, ports and paths."""

import configparser
import json
import re
import shlex
from pathlib import Path
from typing import Any

import pytest
import typer
import yaml

from zdynamo.cli.console import USAGE
from zdynamo.cli.main import app
from zdynamo.config.loading import load
from zdynamo.config.options import CLIENT_PORT, Config
from zdynamo.gateways.http.server import OPERATIONS
from zdynamo.server.server import STOP_S
from zdynamo.server.settings import addresses_of, sidecar_ports

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "configs" / "deploy"
PORTS = list(range(CLIENT_PORT, CLIENT_PORT + 4))
HTTP_PORT = PORTS[3]
REDIS_PORT = 6379
NAMESPACE = "storage"


def settings_of(variables: dict[str, str], arguments: list[str]) -> Config:
    """Return the configuration of a node started with these inputs, or raise the program's error."""
    subcommand = typer.main.get_command(app).get_command(None, arguments[0])  # type: ignore[attr-defined]
    subcommand.make_context("zdynamo start", arguments[1:])
    return load(None, variables, {})


def merged(document: dict[str, Any]) -> dict[str, str]:
    return {name: str(value) for name, value in document.items()}


# systemd


def read_unit(text: str) -> configparser.ConfigParser:
    parser = configparser.ConfigParser(strict=True, interpolation=None)
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    parser.read_string(text)
    return parser


def instance(host: str, port: int) -> configparser.ConfigParser:
    """Return the template unit as systemd expands it for one instance."""
    return read_unit((DEPLOY / "zdynamo@.service").read_text().replace("%H", host).replace("%i", str(port)))


@pytest.fixture(scope="module")
def unit() -> configparser.ConfigParser:
    return read_unit((DEPLOY / "zdynamo.service").read_text())


def test_the_unit_stores_data_in_a_writable_directory(unit: configparser.ConfigParser) -> None:
    program, subcommand, option, path = shlex.split(unit["Service"]["ExecStart"])
    example = load(ROOT / "configs" / "three" / "a.toml", {}, {})

    settings_of({}, [subcommand, option, path])
    assert program.endswith("/bin/zdynamo")
    assert example.node.data == f"/var/lib/{unit['Service']['StateDirectory']}"


@pytest.mark.parametrize("name", "abc")
def test_the_example_nodes_serve_metrics(name):
    example = load(ROOT / "configs" / "three" / f"{name}.toml", {}, {})

    assert sidecar_ports(example) == {"http": HTTP_PORT}


def test_the_unit_allows_a_graceful_shutdown(unit: configparser.ConfigParser) -> None:
    assert float(unit["Service"]["TimeoutStopSec"]) > 2 * STOP_S
    assert unit["Service"]["KillMode"] == "mixed"
    assert "ProcSubset" not in unit["Service"]  # else the boot id cannot be read


def test_the_optional_lines_of_the_unit_enable_the_redis_port_and_discovery():
    variables = re.findall(r"^#Environment=(\w+)=(.+)$", (DEPLOY / "zdynamo.service").read_text(), re.MULTILINE)
    hosts = [load(ROOT / "configs" / "three" / f"{name}.toml", {}, {}).node.host for name in "abc"]

    config = settings_of(dict(variables), ["start"])

    assert config.redis.gateways == [f"{host}:{config.node.redis_port}" for host in hosts]


def test_the_backup_unit_writes_to_a_writable_directory() -> None:
    parser = configparser.ConfigParser(strict=True, interpolation=None)
    parser.read_string((DEPLOY / "zdynamo-backup.service").read_text())
    _, subcommand, *arguments = shlex.split(parser["Service"]["ExecStart"])

    parsed = typer.main.get_command(app).get_command(None, subcommand).make_context(subcommand, arguments)  # type: ignore[attr-defined]

    assert str(parsed.params["folder"]) == parser["Service"]["ReadWritePaths"].removeprefix("-")
    assert parser["Service"]["ExecStartPre"].endswith(f" {parsed.params['folder']}")
    assert parser["Unit"]["RequiresMountsFor"] == str(parsed.params["folder"])


def test_an_oom_kill_of_a_sidecar_does_not_stop_the_unit(unit):
    assert unit["Service"]["OOMPolicy"] == instance("db1", 7400)["Service"]["OOMPolicy"] == "continue"


def test_the_unit_does_not_restart_a_node_with_invalid_settings(unit):
    assert int(unit["Service"]["RestartPreventExitStatus"]) == USAGE


def test_instances_of_the_template_share_a_zone_but_no_name_port_or_directory():
    start = typer.main.get_command(app).get_command(None, "start")
    for port in (7400, 7410):
        service = instance("db1.example.com", port)["Service"]
        _, command, *arguments = shlex.split(service["ExecStart"])

        flags = start.make_context(command, arguments).params

        assert (flags["name"], flags["zone"], flags["port"]) == (f"db1.example.com-{port}", "db1.example.com", port)
        assert str(flags["data"]) == f"/var/lib/{service['StateDirectory']}" == f"/var/lib/zdynamo-{port}"


def test_the_template_has_the_limits_and_the_sandbox_of_the_unit(unit):
    single, template = (
        {(section, *setting) for section in each.sections() for setting in each.items(section)}
        for each in (unit, instance("db1", 7400))
    )

    assert {name for _, name, _ in single ^ template} == {"Description", "ExecStart", "StateDirectory", "MemoryMax"}


# Docker


@pytest.fixture(scope="module")
def dockerfile() -> list[tuple[str, str]]:
    """Return the Dockerfile's instructions and their arguments."""
    text = re.sub(r"^\s*#.*\n", "", (DEPLOY / "Dockerfile").read_text(), flags=re.MULTILINE)
    lines = text.replace("\\\n", " ").splitlines()
    return [(line.split()[0], line.split(maxsplit=1)[1].strip()) for line in lines if line.strip()]


def variables_of(dockerfile: list[tuple[str, str]]) -> dict[str, str]:
    return dict(argument.split("=", 1) for kind, argument in dockerfile if kind == "ENV")


def test_the_image_copies_only_existing_unignored_files(dockerfile: list[tuple[str, str]]) -> None:
    copied = [name for kind, arguments in dockerfile if kind == "COPY" for name in arguments.split()[:-1]]
    kept = re.findall(r"^!(.+)$", (DEPLOY / "Dockerfile.dockerignore").read_text(), re.MULTILINE)

    assert sorted(copied) == sorted(kept)
    assert [name for name in copied if not (ROOT / name).exists()] == []


def test_the_image_runs_a_node_as_a_dedicated_user(dockerfile: list[tuple[str, str]]) -> None:
    instructions = dict(dockerfile)

    assert json.loads(instructions["ENTRYPOINT"]) == ["zdynamo"]
    config = settings_of(variables_of(dockerfile), json.loads(instructions["CMD"]))
    assert config.node.data == json.loads(f'"{instructions["VOLUME"]}"') == "/data"
    assert instructions["USER"] == "10001:10001"
    assert list(map(int, instructions["EXPOSE"].split())) == [*PORTS, REDIS_PORT]


def test_the_image_health_check_uses_the_http_port(dockerfile: list[tuple[str, str]]) -> None:
    _, program = dict(dockerfile)["HEALTHCHECK"].split("CMD ", 1)

    assert json.loads(program) == ["zdynamo", "health"]


# Compose


@pytest.fixture(scope="module")
def compose() -> dict[str, Any]:
    document: dict[str, Any] = yaml.safe_load((DEPLOY / "compose.yml").read_text())
    return document


def test_compose_makes_one_cluster_of_three(compose: dict[str, Any], dockerfile: list[tuple[str, str]]) -> None:
    nodes = {name: service for name, service in compose["services"].items() if service["image"] == "zdynamo"}

    configs = {
        name: settings_of(variables_of(dockerfile) | merged(node["environment"]), ["start"])
        for name, node in nodes.items()
    }
    assert [addresses_of(config).client for config in configs.values()] == [f"{name}:{CLIENT_PORT}" for name in nodes]
    for name, config in configs.items():
        assert config.node.name == nodes[name]["hostname"] == name
        assert config.cluster.seeds == [f"{each}:{CLIENT_PORT}" for each in nodes]
        assert config.redis.gateways == [f"{each}:{config.node.redis_port}" for each in nodes]
        assert config.cluster.min_members == len(nodes) == 3
        assert nodes[name]["volumes"] == [f"data-{name}:/data"]
        assert f"data-{name}" in compose["volumes"]
        assert [int(port.rpartition(":")[2]) for port in nodes[name]["ports"]] == [HTTP_PORT, config.node.redis_port]


def test_compose_publishes_ports_only_on_loopback(compose: dict[str, Any]) -> None:
    ports = [port for service in compose["services"].values() for port in service["ports"]]

    assert all(port.startswith("127.0.0.1:") for port in ports)
    assert len({port.rpartition(":")[0] for port in ports}) == len(ports) == 8


def test_compose_mounts_and_builds_existing_paths(compose: dict[str, Any]) -> None:
    sources = [source.split(":")[0] for each in compose["services"].values() for source in each["volumes"]]
    build = compose["services"]["a"]["build"]

    assert [source for source in sources if source.startswith(".") and not (DEPLOY / source).is_dir()] == []
    assert (DEPLOY / build["context"]).resolve() == ROOT
    assert (ROOT / build["dockerfile"]).is_file()


def test_prometheus_scrapes_the_nodes_of_compose_and_grafana_reads_from_it(compose: dict[str, Any]) -> None:
    scraped = yaml.safe_load((ROOT / "configs" / "prometheus" / "prometheus.yml").read_text())
    (source,) = yaml.safe_load((DEPLOY / "grafana" / "datasources" / "prometheus.yml").read_text())["datasources"]
    (boards,) = yaml.safe_load((DEPLOY / "grafana" / "dashboards" / "zdynamo.yml").read_text())["providers"]
    home = compose["services"]["grafana"]["environment"]["GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"]

    assert scraped["scrape_configs"][0]["static_configs"][0]["targets"] == [f"{name}:{HTTP_PORT}" for name in "abc"]
    assert [(ROOT / "configs" / "prometheus" / name).is_file() for name in scraped["rule_files"]] == [True]
    assert source["url"] == "http://prometheus:9090"
    assert home == f"{boards['options']['path']}/zdynamo.json"
    assert (ROOT / "configs" / "grafana" / "zdynamo.json").is_file()


def test_with_a_key_prometheus_differs_only_by_the_token_that_compose_mounts():
    prometheus = yaml.safe_load((DEPLOY / "compose.key.yml").read_text())["services"]["prometheus"]
    name = prometheus["command"][0].removeprefix("--config.file=/etc/prometheus/")
    secured, plain = (
        yaml.safe_load((ROOT / "configs" / "prometheus" / each).read_text()) for each in (name, "prometheus.yml")
    )

    authorization = secured["scrape_configs"][0].pop("authorization")

    assert authorization == {"credentials_file": f"/run/secrets/{prometheus['secrets'][0]}"}
    assert secured == plain


def test_every_container_with_a_secret_joins_its_group():
    services = yaml.safe_load((DEPLOY / "compose.key.yml").read_text())["services"].values()

    assert [service["group_add"][0].partition(":")[0] for service in services] == ["${SECRETS_GROUP"] * 4


# All files


def test_haproxy_listens_only_on_loopback():
    assert re.findall(r"^ +bind (.*):", (DEPLOY / "haproxy.cfg").read_text(), re.MULTILINE) == ["127.0.0.1"] * 2


def test_no_procedure_puts_a_token_in_arguments_or_opens_a_key_to_all_users():
    in_arguments = r"--from-literal|(-e|--env) \w*TOKEN=|(-H|-u) .*\$\w*TOKEN|redis-cli.* (-a|--pass) "
    open_to_all = r"(chmod|install.* -m) 0?[0-7]{2}[4-7] .*\.(key|token)\b"
    files = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *DEPLOY.rglob("*.y*ml"), *DEPLOY.glob("zdynamo*")]

    lines = [line for file in files for line in file.read_text().splitlines()]

    assert list(filter(re.compile(f"{in_arguments}|{open_to_all}").search, lines)) == []


# Kubernetes


@pytest.fixture(scope="module")
def cluster() -> dict[str, Any]:
    """Return the Kubernetes objects by kind and name."""
    documents = yaml.safe_load_all((DEPLOY / "kubernetes" / "zdynamo.yaml").read_text())
    return {f"{each['kind']}/{each['metadata']['name']}": each["spec"] for each in documents}


@pytest.fixture
def pod(cluster: dict[str, Any]) -> dict[str, Any]:
    spec: dict[str, Any] = cluster["StatefulSet/zdynamo"]["template"]["spec"]
    return spec


def variables_in_pod(container: dict[str, Any], number: int) -> dict[str, str]:
    """Return a pod's environment, expanding `$(NAME)` as Kubernetes does."""
    fields = {"metadata.name": f"zdynamo-{number}", "metadata.namespace": NAMESPACE}
    found: dict[str, str] = {}
    for variable in container["env"]:
        if "valueFrom" in variable:
            found[variable["name"]] = fields.get(variable["valueFrom"]["fieldRef"]["fieldPath"], "")
        else:
            found[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda named: found[named[1]], variable["value"])
    return found


def test_the_backup_job_writes_to_its_volume() -> None:
    _, job = yaml.safe_load_all((DEPLOY / "kubernetes" / "backup.yaml").read_text())
    (container,) = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    subcommand, *arguments = container["args"]

    parsed = typer.main.get_command(app).get_command(None, subcommand).make_context(subcommand, arguments)  # type: ignore[attr-defined]

    assert [str(parsed.params["folder"])] == [volume["mountPath"] for volume in container["volumeMounts"]]


def test_the_backup_unit_reads_its_settings_from_the_file_that_existing_installations_have():
    service = read_unit((DEPLOY / "zdynamo-backup.service").read_text())["Service"]

    assert service["EnvironmentFile"] == "/etc/zdynamo/backup.env"
    assert f"Create {service['EnvironmentFile']} " in (DEPLOY / "zdynamo-backup.timer").read_text()


def test_a_backup_that_hangs_is_stopped_before_the_next_night():
    service = read_unit((DEPLOY / "zdynamo-backup.service").read_text())["Service"]
    _, job = yaml.safe_load_all((DEPLOY / "kubernetes" / "backup.yaml").read_text())

    hours = int(service["TimeoutStartSec"].removesuffix("h"))

    assert 0 < hours < 24
    assert job["spec"]["jobTemplate"]["spec"]["activeDeadlineSeconds"] == hours * 3600


def test_the_backup_volume_has_space_for_the_kept_backups_and_a_new_one(cluster):
    claim, job = yaml.safe_load_all((DEPLOY / "kubernetes" / "backup.yaml").read_text())
    nodes = cluster["StatefulSet/zdynamo"]
    *_, option, kept = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]["args"]

    backups, data = (
        int(each["spec"]["resources"]["requests"]["storage"].removesuffix("Gi"))
        for each in (claim, *nodes["volumeClaimTemplates"])
    )

    assert option == "--keep" and backups >= (int(kept) + 1) * nodes["replicas"] * data


def test_the_restore_job_fills_the_claim_of_a_pod_from_the_backup_volume(cluster, pod):
    backups, _ = yaml.safe_load_all((DEPLOY / "kubernetes" / "backup.yaml").read_text())
    claim, job = yaml.safe_load_all((DEPLOY / "kubernetes" / "restore.yaml").read_text().replace("ORDINAL", "1"))
    (template,), restoring = cluster["StatefulSet/zdynamo"]["volumeClaimTemplates"], job["spec"]["template"]["spec"]
    (container,) = restoring["containers"]
    claims = {
        volume["name"]: volume.get("persistentVolumeClaim", {}).get("claimName") for volume in restoring["volumes"]
    }
    mounted = {mount["mountPath"]: claims[mount["name"]] for mount in container["volumeMounts"]}
    subcommand, *arguments = container["args"]

    parsed = typer.main.get_command(app).get_command(None, subcommand).make_context(subcommand, arguments).params

    assert (parsed["name"], mounted[str(parsed["folder"])]) == ("zdynamo-1", backups["metadata"]["name"])
    assert mounted[str(parsed["data"])] == claim["metadata"]["name"] == f"{template['metadata']['name']}-zdynamo-1"
    assert (claim["spec"], restoring["securityContext"]) == (template["spec"], pod["securityContext"])


def test_the_restore_jobs_are_placed_like_the_nodes(pod):
    _, job = yaml.safe_load_all(
        (DEPLOY / "kubernetes" / "restore.yaml").read_text().replace("zdynamo-restore", "zdynamo")
    )
    restoring = job["spec"]["template"]["spec"]

    for rule in "affinity", "topologySpreadConstraints":
        assert restoring[rule] == pod[rule]
    assert restoring["containers"][0]["resources"] == pod["containers"][0]["resources"]


def test_a_deleted_pod_serves_until_its_services_drop_it_and_then_has_time_to_stop(cluster, pod):
    labels = cluster["StatefulSet/zdynamo"]["template"]["metadata"]["labels"]
    (container,) = pod["containers"]

    program, seconds = container["lifecycle"]["preStop"]["exec"]["command"]

    assert all(spec["selector"] == labels for name, spec in cluster.items() if name.startswith("Service/"))
    assert program == "sleep" and int(seconds) >= 5
    assert pod["terminationGracePeriodSeconds"] - int(seconds) > 2 * STOP_S


def test_clients_may_not_reach_the_peer_and_gossip_ports(cluster, pod):
    numbers = {port["name"]: port["containerPort"] for port in pod["containers"][0]["ports"]}
    nodes, clients = cluster["NetworkPolicy/zdynamo"]["ingress"]

    assert nodes == {"from": [{"podSelector": cluster["NetworkPolicy/zdynamo"]["podSelector"]}]}
    assert [numbers[each["port"]] for each in clients["ports"]] == [CLIENT_PORT, HTTP_PORT, REDIS_PORT]


def test_the_client_label_admits_pods_of_every_namespace(cluster):
    _, clients = cluster["NetworkPolicy/zdynamo"]["ingress"]

    assert clients["from"] == [{"podSelector": {"matchLabels": {"zdynamo-client": "true"}}, "namespaceSelector": {}}]


def test_the_pods_make_one_cluster(cluster: dict[str, Any], pod: dict[str, Any]) -> None:
    service = cluster["StatefulSet/zdynamo"]["serviceName"]
    (container,) = pod["containers"]
    replicas = cluster["StatefulSet/zdynamo"]["replicas"]

    configs = [
        settings_of({"ZDYNAMO_NODE_DATA": "/data"} | variables_in_pod(container, number), container["args"])
        for number in range(replicas)
    ]
    addresses = [addresses_of(config).client for config in configs]
    assert addresses == [f"zdynamo-{number}.{service}.{NAMESPACE}.svc:{CLIENT_PORT}" for number in range(replicas)]
    assert all(config.cluster.seeds == addresses for config in configs)
    gateways = [f"{config.node.host}:{config.node.redis_port}" for config in configs]
    assert all(config.redis.gateways == gateways for config in configs)
    assert all(config.cluster.min_members == replicas for config in configs)
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    assert mounts == {"data": "/data", "key": "/etc/zdynamo/key", "tls": "/etc/zdynamo/tls"}
    assert all(config.security.keys == [f"{mounts['key']}/cluster.key"] for config in configs)


def test_the_pods_their_probes_and_prometheus_use_tls(pod):
    (container,) = pod["containers"]
    [scrape] = yaml.safe_load((DEPLOY / "kubernetes" / "monitor.yaml").read_text())["spec"]["podMetricsEndpoints"]
    secrets = {volume["name"]: volume["secret"] for volume in pod["volumes"]}
    manual = (ROOT / "docs" / "operations" / "kubernetes.md").read_text()

    config = settings_of(variables_in_pod(container, 0), container["args"])

    assert config.security.http_certificate == "/etc/zdynamo/tls/tls.crt" and not config.node.insecure
    assert {container[f"{each}Probe"]["httpGet"]["scheme"] for each in ("startup", "liveness", "readiness")} == {
        "HTTPS"
    }
    assert (scrape["scheme"], scrape["tlsConfig"]["ca"]["secret"]["name"]) == ("https", secrets["tls"]["secretName"])
    assert f"DNS:{scrape['tlsConfig']['serverName']}," in manual
    assert not any(secret["defaultMode"] & 0o007 for secret in secrets.values())


def test_pods_find_each_other_before_they_are_ready_and_get_no_variables_that_nodes_refuse(
    cluster: dict[str, Any], pod: dict[str, Any]
) -> None:
    headless = cluster["Service/zdynamo"]

    assert headless["clusterIP"] == "None"
    assert headless["publishNotReadyAddresses"] is True
    assert cluster["StatefulSet/zdynamo"]["podManagementPolicy"] == "Parallel"
    assert pod["enableServiceLinks"] is False


def test_probes_use_the_http_port_and_existing_paths(pod: dict[str, Any]) -> None:
    (container,) = pod["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    paths = {operation.path for operation in OPERATIONS}

    assert list(ports.values()) == [*PORTS, REDIS_PORT]
    for probe, path in (("startupProbe", "/healthz"), ("livenessProbe", "/healthz"), ("readinessProbe", "/readyz")):
        asked = container[probe]["httpGet"]
        assert (ports[asked["port"]], asked["path"]) == (HTTP_PORT, path)
        assert path in paths


def test_a_pod_has_ten_seconds_to_reach_its_peers_before_it_counts_as_ready(pod):
    probe = pod["containers"][0]["readinessProbe"]
    periods = probe["successThreshold"] - 2  # The kubelet may run an extra probe right after the first.

    assert periods * probe["periodSeconds"] >= 10


def test_the_redis_service_reaches_the_port_that_the_nodes_serve(cluster, pod):
    (container,) = pod["containers"]
    (service,) = cluster["Service/zdynamo-redis"]["ports"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}

    config = settings_of(variables_in_pod(container, 0), container["args"])

    assert config.node.redis_port == ports[service["targetPort"]] == service["port"]


def test_all_selectors_match_the_pods(cluster: dict[str, Any]) -> None:
    labels = cluster["StatefulSet/zdynamo"]["template"]["metadata"]["labels"]

    assert cluster["Service/zdynamo"]["selector"] == labels
    assert cluster["Service/zdynamo-http"]["selector"] == labels
    assert cluster["Service/zdynamo-redis"]["selector"] == labels
    for kind in ("StatefulSet/zdynamo", "PodDisruptionBudget/zdynamo"):
        assert cluster[kind]["selector"]["matchLabels"] == labels
    assert cluster["NetworkPolicy/zdynamo"]["podSelector"]["matchLabels"] == labels
    assert cluster["PodDisruptionBudget/zdynamo"]["maxUnavailable"] == 1
