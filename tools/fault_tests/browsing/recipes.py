"""Extracts the settings for web frameworks from the manual."""

import re
import shlex
import subprocess
from typing import Literal

from harness.releases import COMMITS, ROOT
from msgspec import Struct

from zdynamo.console import WrongUsage

Name = Literal["django", "flask", "fastapi", "django-redis", "flask-redis", "express"]

NATIVE_GUIDE = "docs/guide/applications.md"
REDIS_GUIDE = "docs/guide/redis.md"
SECTIONS: dict[Name, tuple[str, str]] = {
    "django": (NATIVE_GUIDE, "Django"),
    "flask": (NATIVE_GUIDE, "Flask"),
    "fastapi": (NATIVE_GUIDE, "FastAPI"),
    "django-redis": (REDIS_GUIDE, "Django"),
    "flask-redis": (REDIS_GUIDE, "Flask"),
    "express": (REDIS_GUIDE, "Express"),
}


class Recipe(Struct, frozen=True, kw_only=True):
    """The first code block of a framework's section, and the commands that it needs."""

    name: Name
    framework: str
    is_native: bool  # Whether it uses the Python client, instead of the Redis gateway.
    code: str
    commands: list[tuple[str, ...]]  # Arguments of `zdynamo`.


def read_recipe(name: Name, release: str | None = None) -> Recipe:
    """Return a recipe of this checkout or of a release. Raises: WrongUsage."""
    guide, framework = SECTIONS[name]
    text = _read_released(guide, release) if release else (ROOT / guide).read_text()
    section = text.partition(f"\n## {framework}\n")[2].partition("\n## ")[0]
    block = re.search(r"^```(?:python|js)\n(.*?)^```", section, re.DOTALL | re.MULTILINE)
    if not block:
        raise WrongUsage(f"{guide} has no code under the heading {framework}: choose other --recipes")
    lines = re.findall(r"^zdynamo (bucket create .*)", section, re.MULTILINE)
    commands = [tuple(shlex.split(line, comments=True)) for line in lines]
    return Recipe(name=name, framework=framework, is_native=guide == NATIVE_GUIDE, code=block[1], commands=commands)


def _read_released(guide: str, release: str) -> str:
    command = ["git", "-C", str(ROOT), "show", f"{COMMITS[release]}:{guide}"]
    shown = subprocess.run(command, capture_output=True, text=True, check=False)
    if shown.returncode:
        raise WrongUsage(f"cannot read {guide} of release {release}: choose other --recipes, or use a full clone")
    return shown.stdout
