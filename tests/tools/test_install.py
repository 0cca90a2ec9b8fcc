"""make repairs its environment. These tests use the real Makefile and pip, on a small project that needs no network."""

import os
import shutil
import subprocess
import sys
from zipfile import ZipFile

import pytest
from harness.releases import ROOT

pytestmark = pytest.mark.release

PACKAGES = f".venv/lib/python3.{sys.version_info.minor}/site-packages"
PROJECT = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
BACKEND = """
import os, shutil, zipfile

def build_wheel(directory, *_, **__):
    return os.path.basename(shutil.copy("wheels/zdynamo-1-py3-none-any.whl", directory))

def build_editable(directory, *_, **__):
    name = build_wheel(directory)
    with zipfile.ZipFile(f"wheels/{name}") as copy, zipfile.ZipFile(f"{directory}/{name}", "w") as editable:
        editable.writestr("zdynamo.pth", os.getcwd())
        for path in copy.namelist():
            if ".dist-info/" in path:
                editable.writestr(path, copy.read(path).replace(b"zdynamo/__init__.py", b"zdynamo.pth"))
    return name
"""
SOURCE = "def main(): print(__file__)\n"
DAMAGE = {
    "installed copy": ".venv/bin/pip install .",
    "interrupted copy": f"cp -r zdynamo {PACKAGES}",
    "uninstalled dependency": ".venv/bin/pip uninstall --yes library",
    "deleted dependency": f"rm -r {PACKAGES}/library",
    "interrupted before the scripts": f"rm .venv/bin/library {PACKAGES}/library-1.dist-info/INSTALLER",
    "interrupted in the metadata": f"rm {PACKAGES}/library-1.dist-info/*",
    "no pip": f"rm -r {PACKAGES}/pip .venv/bin/activate",
    "removed interpreter": "for link in .venv/bin/python*; do ln -sf absent $link; done",
}


def write_wheel(folder, name, metadata="", version=1):
    """Write a package with a command of the same name, which prints the location of its source."""
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}/__init__.py": SOURCE,
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{metadata}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
    }
    if name == "library":
        files[f"only_in_{version}.py"] = ""
    files[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in [*files, f"{info}/RECORD"])
    with ZipFile(folder / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)


def shell(root, script, *, succeeds=True):
    pip = {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "wheels"}
    environment = {"PATH": os.environ["PATH"], "PYTHON": sys.executable, **pip}
    done = subprocess.run(["sh", "-ec", script], cwd=root, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """An installed project, to whose environment the user has added a package and a file."""
    root = tmp_path_factory.mktemp("install") / "checkout"
    for folder in ("tools", "wheels", "zdynamo"):
        (root / folder).mkdir(parents=True)
    for path in ("Makefile", "tools/install.py"):
        shutil.copy(ROOT / path, root / path)
    (root / "pyproject.toml").write_text(PROJECT)
    (root / "backend.py").write_text(BACKEND)
    (root / "constraints.txt").write_text("library==1\n")
    (root / "zdynamo" / "__init__.py").write_text(SOURCE)
    write_wheel(root / "wheels", "zdynamo", "Requires-Dist: library\n")
    write_wheel(root / "wheels", "library")
    write_wheel(root / "wheels", "own")
    shell(root, "mkdir .venv; touch .venv/notes; make venv; .venv/bin/pip install own; rm wheels/own-*")
    return root.rename(root.with_name("original"))


@pytest.fixture
def checkout(original):
    """A copy of that project, at the path where it was installed."""
    root = shutil.copytree(original, original.with_name("checkout"), symlinks=True)
    yield root
    shutil.rmtree(root, ignore_errors=True)


def assert_is_installed(root):
    sources = [root / "zdynamo", root / PACKAGES / "library", root / PACKAGES / "own"]
    output = shell(root, ". .venv/bin/activate; zdynamo; library; own")
    assert output.splitlines() == [str(source / "__init__.py") for source in sources]
    assert (root / ".venv" / "notes").exists()
    assert "installing" not in shell(root, "make venv")


def test_an_added_package_causes_no_installation(checkout):
    assert_is_installed(checkout)


@pytest.mark.parametrize("change", ["install -U library own", "uninstall --yes own"])
def test_an_upgrade_or_the_removal_of_an_added_package_causes_no_installation(change, checkout):
    shell(checkout, "touch constraints.txt; make venv")  # The inventory now includes the added package.
    write_wheel(checkout / "wheels", "library", version=2)
    write_wheel(checkout / "wheels", "own", version=2)

    shell(checkout, f".venv/bin/pip {change}")

    assert "installing" not in shell(checkout, "make venv")


def test_an_upgraded_package_that_is_damaged_is_repaired(checkout):
    write_wheel(checkout / "wheels", "library", version=2)

    shell(checkout, f".venv/bin/pip install -U library; rm -r {PACKAGES}/library; make venv")

    assert_is_installed(checkout)


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_changed_environment_is_repaired(damage, checkout):
    shell(checkout, DAMAGE[damage])

    shell(checkout, "make venv")

    assert_is_installed(checkout)


def test_a_copied_checkout_uses_its_own_source_and_can_move_again(checkout, tmp_path):
    copy = shutil.copytree(checkout, tmp_path / "a copy", symlinks=True)
    shell(copy, "make venv")
    assert_is_installed(copy)
    assert_is_installed(checkout)

    moved = copy.rename(tmp_path / "moved")
    shell(moved, "make venv")
    assert_is_installed(moved)


def test_a_failed_repair_is_repeated(checkout):
    shell(checkout, f"rm -r {PACKAGES}/library; mv wheels/library-* .")
    assert "run make again" in shell(checkout, "make venv", succeeds=False)

    shell(checkout, "mv library-* wheels; make venv")

    assert_is_installed(checkout)


def test_a_python_without_ensurepip_names_the_package_to_install(checkout):
    (checkout / PACKAGES / "hide.pth").write_text("import sys; sys.modules['ensurepip'] = None\n")

    output = shell(checkout, f"rm -r {PACKAGES}/pip*; make venv", succeeds=False)

    assert f"install python3.{sys.version_info.minor}-venv" in output


def test_the_interpreter_of_another_environment_is_refused(checkout):
    output = shell(checkout, "mkdir other; .venv/bin/python tools/install.py other .", succeeds=False)

    assert "other is not a virtual environment" in output
