"""Run the examples of the Redis guide against `zdynamo local`, changing only the port."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from redis import Redis
from support.local import local

from zdynamo.devtools.local_cluster import PORTS_PER_NODE, free_ports

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
GUIDE = (ROOT / "docs" / "guide" / "redis.md").read_text()
BLOCK = re.compile(r"^```\w*\n(.*?)^```$", re.DOTALL | re.MULTILINE)
DOCUMENTED_PORT = "6380"
NODE_MODULES = Path(sys.prefix) / "node" / "node_modules"

# Each program follows an example. It counts three visits in one session, and prints the counts.
DJANGO_VISITS = """
from django.conf import settings
settings.configure(CACHES=CACHES, SESSION_ENGINE=SESSION_ENGINE, SECRET_KEY="test")
from django.contrib.sessions.middleware import SessionMiddleware
from django.http import HttpRequest, HttpResponse

def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(request.session["visits"])

cookies = {}
for _ in range(3):
    request = HttpRequest()
    request.COOKIES = cookies
    response = SessionMiddleware(visit)(request)
    cookies = {name: cookie.value for name, cookie in response.cookies.items()}
    print(response.text)
"""
FLASK_VISITS = """
from flask import session

@app.get("/")
def visit():
    session["visits"] = session.get("visits", 0) + 1
    return str(session["visits"])

browser = app.test_client()
for _ in range(3):
    print(browser.get("/").text)
"""
EXPRESS_VISITS = """
app.get("/", (request, response) => response.json((request.session.visits = (request.session.visits ?? 0) + 1)));
const server = app.listen(0, "127.0.0.1");
await new Promise((resolve) => server.once("listening", resolve));
let cookie = "";
for (let visit = 0; visit < 3; visit++) {
  const response = await fetch(`http://127.0.0.1:${server.address().port}/`, { headers: { cookie } });
  cookie = response.headers.get("set-cookie")?.split(";")[0] ?? cookie;
  console.log(await response.text());
}
server.close();
await client.close();
"""


@pytest.fixture(scope="module")
def port() -> Iterator[int]:
    first = free_ports(2)
    redis_port = first + PORTS_PER_NODE
    with local("--memory", f"--port={first}", f"--redis-port={redis_port}", nodes=1):
        yield redis_port


def section(title: str) -> str:
    return GUIDE.split(f"\n## {title}\n")[1].split("\n## ")[0]


def on_port(example: str, port: int) -> str:
    assert DOCUMENTED_PORT in example
    return example.replace(DOCUMENTED_PORT, str(port))


def output_of(*command: str | Path) -> str:
    environment = os.environ | {"SESSION_SECRET": "test"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def check_sessions(framework: str, visits: str, interpreter: str, program: Path, port: int) -> None:
    (example,) = BLOCK.findall(section(framework))
    program.write_text(on_port(example, port) + visits)

    with Redis("127.0.0.1", port) as redis:
        before = set(redis.keys())
        assert output_of(interpreter, program).split() == ["1", "2", "3"]
        (session,) = set(redis.keys()) - before
        assert b"visits" in redis.get(session)
        assert redis.ttl(session) > 0


@pytest.mark.parametrize(
    ("framework", "visits"), [("Django", DJANGO_VISITS), ("Flask", FLASK_VISITS)], ids=["django", "flask"]
)
def test_the_python_settings_store_sessions_in_the_cluster(
    framework: str, visits: str, port: int, tmp_path: Path
) -> None:
    check_sessions(framework, visits, sys.executable, tmp_path / "example.py", port)


def test_the_express_settings_store_sessions_in_the_cluster(port: int, tmp_path: Path) -> None:
    assert NODE_MODULES.is_dir(), "run `make .venv/node/.installed`, as `make test-slow` does"
    (tmp_path / "node_modules").symlink_to(NODE_MODULES)

    check_sessions("Express", EXPRESS_VISITS, "node", tmp_path / "example.mjs", port)


def test_redis_cli_prints_the_output_in_the_guide(port: int) -> None:
    section = GUIDE.split("\n## Start a gateway\n")[1].split("\n## ")[0]
    examples = re.findall(r"^\$ redis-cli (.*)\n(.*\n)", section, re.MULTILINE)

    assert examples
    for arguments, output in examples:
        assert output_of("redis-cli", "--no-raw", *shlex.split(on_port(arguments, port))) == output
