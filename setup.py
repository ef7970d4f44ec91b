"""Builds the Cython extensions. All other settings are in pyproject.toml.

RAFTFAST_NO_EXTENSIONS=1 builds the pure package, and so does a machine without Linux or a C compiler. RAFTFAST_CFLAGS
replaces the compiler flags. RAFTFAST_URL is the address of the repository, for the links in the metadata.
"""

import os
import sys
import sysconfig
import tempfile
from pathlib import Path

from setuptools import Extension, setup
from setuptools.errors import CompileError

MODULES = (
    "batch_c",
    "codec_c",
    "disk_c",
    "lead_c",
    "log_c",
    "nodesconf_c",
    "typed_c",
    "wire_c",
)
HOT = "src/raftfast/hot"
TRANSLATED = "build/cython"

FAILED = "raftfast: a compiled module could not be built ({}); RAFTFAST_NO_EXTENSIONS=1 builds the pure package instead"
PURE = (
    "raftfast: there is no C compiler, or the headers of Python are missing, so the slower pure package is built; on "
    "Debian and Ubuntu, install gcc and python3-dev"
)


def can_compile():
    """Returns whether this machine can compile a file that includes Python's headers."""
    from distutils.ccompiler import new_compiler  # setuptools provides it
    from distutils.sysconfig import customize_compiler

    compiler = new_compiler()
    customize_compiler(compiler)
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder, "probe.c")
        source.write_text("#include <Python.h>\n")
        try:
            compiler.compile([str(source)], folder, include_dirs=[sysconfig.get_path("include")])
        except CompileError:
            return False
    return True


def is_translated(folder):
    """Returns whether an earlier build has translated the modules in `folder` to C as they are now.

    Cython would translate them again, because pip installs a new copy of Cython's own files for each build.
    """
    built = [Path(TRANSLATED, folder, f"{module}.c") for module in MODULES]
    sources = [*folder.glob("*.pyx"), *folder.glob("include/*.pxi")]
    changed = max(source.stat().st_mtime for source in sources)
    return all(file.exists() and file.stat().st_mtime > changed for file in built)


def extensions():
    """Returns the extensions to build, or none for the pure package."""
    if os.environ.get("RAFTFAST_NO_EXTENSIONS", "").lower() not in ("", "0", "false", "f", "no", "n", "off"):
        return []
    if sys.platform != "linux":  # the compiled disk thread needs eventfd and unnamed semaphores
        return []
    if not can_compile():
        print(PURE, file=sys.stderr)
        return []
    from Cython.Build import cythonize

    flags = os.environ.get("RAFTFAST_CFLAGS", "-O3 -g0").split()
    has_c = is_translated(Path(HOT))
    place = f"{TRANSLATED}/{HOT}/{{}}.c" if has_c else f"{HOT}/{{}}.pyx"
    modules = [
        Extension(f"raftfast.hot.{module}", [place.format(module)], extra_compile_args=flags) for module in MODULES
    ]
    try:
        return modules if has_c else cythonize(modules, build_dir=TRANSLATED, language_level=3)
    except Exception as error:
        raise SystemExit(FAILED.format(error)) from error


def project_urls():
    """Returns the links that package indexes show, or none if the repository's address is not given."""
    url = os.environ.get("RAFTFAST_URL", "").removesuffix("/").removesuffix(".git")
    if not url:
        return {}
    return {
        "Source": url,
        "Documentation": f"{url}/tree/main/docs",
        "Changelog": f"{url}/blob/main/CHANGELOG.md",
        "Issues": f"{url}/issues",
    }


ext_modules = extensions()
try:
    setup(ext_modules=ext_modules, project_urls=project_urls(), options={"build_ext": {"parallel": os.cpu_count()}})
except SystemExit as error:
    # If nothing was to be compiled, the error has another cause, and its own text explains it.
    if not ext_modules or error.code in (None, 0):
        raise
    raise SystemExit(FAILED.format(error)) from error
