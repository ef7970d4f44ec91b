#!/usr/bin/env bash
# Runs the short and medium tests of threads, and those of the exit, on a free-threaded CPython: with the pure package,
# without the GIL, and in a copy of the tree.
#
# Uses python3.15t from the path. Otherwise micromamba installs the newest free-threaded build of conda-forge for this
# run, which may be 3.14. Needs PyPI. The exit code is 0 if all tests passed, and 3 if no interpreter was found.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
unset PYTHONPATH
export PIP_DISABLE_PIP_VERSION_CHECK=1 RAFTFAST_NO_EXTENSIONS=1 RAFTFAST_PURE_TESTS=1
work=$(mktemp -d)
trap 'rm -rf "$work" >/dev/null 2>&1 &' EXIT  # can take 20 seconds

python=python3.15t
if ! "$python" -c '' 2>/dev/null; then
  python=$work/python/bin/python
  timeout 300 micromamba create --quiet --yes --prefix "$work/python" --channel conda-forge 'python-freethreading>=3.14' ||
    { echo 'python3.15t is not installed, and micromamba is missing or could not install a free-threaded Python'; exit 3; }
fi
"$python" -VV

mkdir "$work/tree"
tar -c --exclude='./.*venv' --exclude=./build --exclude='./.*_cache' --exclude='*.so' --exclude='*.egg-info' \
  --exclude=__pycache__ . | tar -x --no-same-owner -C "$work/tree"
cd "$work/tree"
"$python" -m venv .venv
# Only what these tests import is installed, to save time.
.venv/bin/python -m pip install --quiet anyio click hypothesis prometheus-client pytest{,-timeout,-xdist} rich uvloop
.venv/bin/python -m pip install --quiet --no-deps --ignore-requires-python --editable .
# Python 3.14 gets stand-ins for what it lacks, and the copy imports at once what raftfast imports lazily.
if .venv/bin/python -c 'import sys; sys.exit(sys.version_info >= (3, 15))'; then
  site=$(echo .venv/lib/python*/site-packages)
  echo 'import like_3_15' >"$site/like_3_15.pth"
  cat >"$site/like_3_15.py" <<'END'
import builtins, gc, sys, types, typing

# raftfast names these types in hints and comparisons. These tests make no value of them.
typing.TypeForm = type
builtins.frozendict, types.LazyImportType = type("frozendict", (), {}), type("LazyImportType", (), {})
builtins.sentinel = lambda name: type(name, (), {})
sys.get_lazy_imports = lambda: "normal"
gc.get_stats = lambda stats=gc.get_stats: [{"duration": 0.0} | each for each in stats()]
END
  sed -i '/^lazy /d' src/raftfast/testing/world/process.py  # these serve only hints, and would form a cycle
  find src -name '*.py' -exec sed -i -E 's/^lazy (from|import) /\1 /' {} +
fi

export PYTHON_GIL=0  # or an imported package could turn the GIL on
# test_failed_calls_are_freed.py is left out, because this Python may delay freeing an object of another thread.
.venv/bin/python -m pytest -q -n auto tests/node/threads tests/node/test_{blocking*,interrupted_calls,metrics,threads}.py \
  tests/runtime/snapshots/test_digest_in_a_thread.py tests/typed/large_dict/test_outside_commands.py \
  tests/typed/containers/{background,test_lost_leases.py,test_transactions*.py} -k 'not greenlet and not gevent' </dev/null
.venv/bin/python -m pytest -q -n auto -m '' tests/processes/test_exit.py </dev/null
