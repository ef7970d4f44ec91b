#!/usr/bin/env bash
# Tests raftfast with several versions of CPython. Each one gets a copy of the tree and a virtual environment of its own.
#
#   tools/pythons.sh [pytest arguments]   all tests, with the compiled modules and with the pure ones, on each version
#   tools/pythons.sh --newest             on the newest version, compiled and with eager tasks: the short and medium
#                                         tests of tests/node and tests/typed, and of what differs most between versions;
#                                         then the tests with processes of gunicorn, gevent and the exit
#   tools/pythons.sh --free-threaded      on a free-threaded version, with the pure package and without the GIL: the short
#                                         and medium tests of threads, and those of the exit
#
# Uses the interpreters on the path and those of pyenv. If the newest or the free-threaded version is missing, micromamba
# installs it for this run, if there is one. Needs PyPI. The exit code is 0 if all tests passed, and 3 if no interpreter
# was found.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
unset RAFTFAST_NO_EXTENSIONS RAFTFAST_PURE_TESTS PYTHONPATH
export PIP_DISABLE_PIP_VERSION_CHECK=1 RAFTFAST_CFLAGS='-O1 -g0'
work=$(mktemp -d)
trap 'rm -rf "$work" >/dev/null 2>&1 &' EXIT  # can take 20 seconds

versions=(3.15 3.14 3.13 3.12 3.11)
tests=(-n auto --dist loadgroup tests -m '' "$@")
newest=
run=run
if [ "${1:-}" = --newest ]; then
  newest=yes
  RAFTFAST_CFLAGS='-O0 -g0'
  versions=("${versions[0]}")
  export EAGER_TASKS=1
  tests=(-n auto tests/node tests/typed tests/hot/test_{disk,log,wire}.py tests/runtime/{test_tasks,net/test_link}.py
    tests/valkey/server/test_pubsub.py
    tests/valkey/server/test_client_bounds.py::test_output_for_a_client_that_does_not_read_stays_out_of_the_transport)
elif [ "${1:-}" = --free-threaded ]; then
  run=run_without_gil
  versions=(3.14t)
  # test_failed_calls_are_freed.py is left out, because this Python may delay freeing an object of another thread.
  tests=(-n auto tests/node/threads tests/node/test_{blocking*,interrupted_calls,metrics,threads}.py
    tests/runtime/snapshots/test_digest_in_a_thread.py tests/typed/large_dict/test_outside_commands.py
    tests/typed/containers/{background,test_lost_leases.py,test_transactions*.py} -k 'not greenlet and not gevent')
fi

interpreter() {
  local name number=${1%t} package=python
  [ "$number" = "$1" ] || package=python-freethreading
  for name in "python$1" "${PYENV_ROOT:-$HOME/.pyenv}/versions/$number".*/bin/"python$1"; do
    "$name" -c 'import sys; sys.exit(sys.implementation.name != "cpython")' 2>/dev/null && echo "$name" && return
  done
  [ "$1" = "${versions[0]}" ] && command -v micromamba >/dev/null &&
    timeout 300 micromamba create --quiet --yes --prefix "$work/python" --channel conda-forge "$package=$number" >&2 &&
    echo "$work/python/bin/python"
}

# If lupa has no wheel for a new Python, pip compiles several versions of Lua. These settings shorten that, and keep the
# unoptimized result out of pip's cache.
install_lupa() {
  LUPA_NO_LUAJIT=true CFLAGS='-O0 -g0' .venv/bin/python -m pip install --quiet --no-cache-dir lupa
}

# These functions have && everywhere, because `set -e` has no effect in a function that `if` calls. The copy keeps
# `build/cython`: its C files suit all versions.
enter_copy() {
  local tree=$work/$1
  mkdir "$tree" &&
    tar -c --exclude='./.*venv' --exclude='./build/[!c]*' --exclude='./.*_cache' --exclude='*.so' --exclude='*.egg-info' \
      --exclude=__pycache__ . | tar -x --no-same-owner -C "$tree" &&
    cd "$tree" &&
    "$2" -m venv .venv
}

run() {
  enter_copy "$@" &&
    .venv/bin/python -m pip install --quiet cython setuptools &&
    install_lupa &&
    .venv/bin/python -m pip install --quiet --no-build-isolation --editable '.[test]' &&
    .venv/bin/python -c 'import raftfast, sys; sys.exit(not raftfast.COMPILED)' &&
    .venv/bin/python -m pytest -q "${tests[@]}" </dev/null &&
    if [ "$newest" ]; then
      .venv/bin/python -m pytest -q -n auto --dist loadgroup tests/processes -m '' -k 'gunicorn or gevent or test_exit.py' </dev/null
    else
      RAFTFAST_NO_EXTENSIONS=1 RAFTFAST_PURE_TESTS=1 .venv/bin/python -m pytest -q "${tests[@]}" </dev/null
    fi
}

# Installs only what these tests import, to save time. PYTHON_GIL=0 keeps any of it from turning the GIL on.
run_without_gil() {
  export RAFTFAST_NO_EXTENSIONS=1 RAFTFAST_PURE_TESTS=1
  enter_copy "$@" &&
    .venv/bin/python -m pip install --quiet --editable '.[cli,metrics,uvloop]' anyio hypothesis pytest{,-timeout,-xdist} &&
    PYTHON_GIL=0 .venv/bin/python -m pytest -q "${tests[@]}" </dev/null &&
    PYTHON_GIL=0 .venv/bin/python -m pytest -q -n auto -m '' tests/processes/test_exit.py </dev/null
}

passed=() failed=()
for version in "${versions[@]}"; do
  python=$(interpreter "$version") || continue
  printf '==> Python %s, %s\n' "$version" "$python"
  if ("$run" "$version" "$python"); then passed+=("$version"); else failed+=("$version"); fi
done
if [ ${#passed[@]} -eq 0 ] && [ ${#failed[@]} -eq 0 ]; then
  echo "Python ${versions[0]} is not installed, and micromamba is missing or could not install it"
  exit 3
fi
printf '\npassed: %s\nfailed: %s\n' "${passed[*]:-none}" "${failed[*]:-none}"
[ ${#failed[@]} -eq 0 ]
