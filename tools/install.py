"""Install this checkout into the Makefile's virtual environment, after repairing what pip would not repair.

    .venv/bin/python -I tools/install.py .venv '.[test]'  # repair the environment, and install
    .venv/bin/python -I tools/install.py .venv --check    # exit with 1 if it needs another installation

Users share the environment with make, so their files and packages are never removed. This program runs before anything
is installed, and can import only the standard library.
"""

import csv
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterable
from importlib.util import find_spec
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[1]
VENV = Path(sys.prefix)
BIN = VENV / "bin"
PACKAGES = Path(sysconfig.get_path("purelib"))
INVENTORY = VENV / ".inventory"  # The absolute paths that existed after the last installation.
# pip starts a script with the path of its interpreter, through /bin/sh if that path is long or contains a space.
LAUNCHER = re.compile(rb"#!\S+/python[\d.]*\n|#!/bin/sh\n'''exec' .*\n' '''\n")
START_OVER = f"to start over, move {VENV} elsewhere"


def is_intact() -> bool:
    """Return True if the environment imports this checkout, and has lost nothing that the project needs."""
    spec = find_spec("zdynamo")
    if not (spec and spec.origin and INVENTORY.exists()):
        return False
    imports_checkout = Path(spec.origin).parent.samefile(CHECKOUT / "zdynamo")
    missing = set(INVENTORY.read_bytes().splitlines()) - list_inventory()
    return imports_checkout and not (missing and is_damaged([Path(os.fsdecode(path)) for path in missing]))


def is_damaged(missing: list[Path]) -> bool:
    """Return False if the paths are missing only because the user has changed versions, or removed other packages."""
    if BIN / "activate" in missing or not all(path.is_relative_to(VENV) for path in missing):
        return True
    installed = select_own_packages(PACKAGES.iterdir())
    removed = set(select_own_packages(missing).values()) - set(installed.values())
    return bool(removed) or not all(map(is_complete, installed))


def list_inventory() -> set[bytes]:
    paths = [*BIN.iterdir(), *PACKAGES.iterdir(), *PACKAGES.glob("*.dist-info/INSTALLER")]
    return {bytes(path) for path in paths if path.name != "__pycache__"}


def install(requirement: str) -> None:
    unregister_incomplete_packages()
    restore_pip()
    restore_activation()
    relocate_scripts()
    options = ("--quiet", "--disable-pip-version-check", "-c", "constraints.txt")
    if not run_python("-m", "pip", "install", *options, "-e", requirement):
        sys.exit(f"pip failed: correct the error above, and run make again; {START_OVER}")
    # Even the remains of an installed copy, such as its __pycache__, would hide the checkout.
    shutil.rmtree(PACKAGES / "zdynamo", ignore_errors=True)
    INVENTORY.write_bytes(b"\n".join(sorted(list_inventory())))
    if not run_python(__file__, str(VENV), "--check"):
        sys.exit(f"{VENV} imports another zdynamo than this checkout: remove that one from its path; {START_OVER}")


def unregister_incomplete_packages() -> None:
    """Remove the metadata of the project's incomplete packages, because pip takes it as proof of an installation."""
    for metadata in select_own_packages(PACKAGES.iterdir()):
        if not is_complete(metadata):
            shutil.rmtree(metadata)


def select_own_packages(paths: Iterable[Path]) -> dict[Path, str]:
    """Return the paths that are the metadata of the project's packages, each with the package's name."""
    pinned = re.findall(r"(?m)^([\w.-]+)==", (CHECKOUT / "constraints.txt").read_text())
    ours = {normalize(name) for name in ("pip", "zdynamo", *pinned)}
    names = {path: normalize(path.name.partition("-")[0]) for path in paths if path.suffix == ".dist-info"}
    return {path: name for path, name in names.items() if name in ours}


def normalize(name: str) -> str:
    return re.sub(r"[-_.]+", "_", name).lower()


def is_complete(metadata: Path) -> bool:
    """Return True if all files of a package exist. pip's last step adds INSTALLER to their list."""
    files = list_files(metadata)
    return metadata / "INSTALLER" in files and all(path.exists() for path in files)


def list_files(metadata: Path) -> list[Path]:
    record = metadata / "RECORD"
    if not record.exists():
        return []
    names = [row[0] for row in csv.reader(record.read_text(encoding="utf-8").splitlines()) if row]
    return [Path(os.path.normpath(PACKAGES / name)) for name in names if not name.endswith(".pyc")]


def restore_pip() -> None:
    if any(PACKAGES.glob("pip-*")):
        return
    if not find_spec("ensurepip") or not run_python("-m", "ensurepip", "--default-pip"):
        package = f"python{sysconfig.get_python_version()}-venv"
        sys.exit(f"cannot add pip: install {package} (Debian, Ubuntu), and run make again; {START_OVER}")


def restore_activation() -> None:
    """Rewrite the activation scripts if they are missing, or name the environment's former location."""
    script = BIN / "activate"
    if not script.exists() or not names_environment(script.read_bytes()):
        shares_packages = "include-system-site-packages = true" in (VENV / "pyvenv.cfg").read_text()
        options = ["--system-site-packages"] if shares_packages else []
        if not run_python("-m", "venv", "--without-pip", *options, str(VENV)):
            sys.exit(f"cannot write {script}: correct the error above, and run make again; {START_OVER}")


def relocate_scripts() -> None:
    """Point the installed commands of a moved or copied environment to its own interpreter."""
    launcher = f"#!/bin/sh\n'''exec' {shlex.quote(sys.executable)} \"$0\" \"$@\"\n' '''\n"
    installed = {path for metadata in PACKAGES.glob("*.dist-info") for path in list_files(metadata)}
    for script in installed.intersection(BIN.iterdir()):
        content = script.read_bytes()
        former = LAUNCHER.match(content)
        if former and not names_environment(former[0]):
            script.write_bytes(os.fsencode(launcher) + content[former.end() :])


def names_environment(text: bytes) -> bool:
    """Return True if a path in `text` begins with the environment's location."""
    return bool(re.search(rb"""[!="' ]%s[/"'\s]""" % re.escape(bytes(VENV)), text))


def run_python(*arguments: str) -> bool:
    """Run the environment's interpreter, show only its errors, and return True if it succeeds."""
    return subprocess.call([sys.executable, "-I", *arguments], cwd=CHECKOUT, stdout=subprocess.DEVNULL) == 0


def main(venv: str, requirement: str) -> None:
    if not (VENV.samefile(venv) and (VENV / "pyvenv.cfg").exists()):  # Never change the system's Python.
        sys.exit(f"{venv} is not a virtual environment: move it elsewhere, or pass another directory to make as VENV")
    if requirement == "--check":
        sys.exit(0 if is_intact() else 1)
    try:
        install(requirement)
    except OSError as error:
        sys.exit(f"cannot repair {venv}: {error}; {START_OVER}")
    except KeyboardInterrupt:
        sys.exit("the installation was interrupted: run make again to complete it")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
