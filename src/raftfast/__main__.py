"""Entry point of the command line: `raftfast …` and `python -m raftfast …`.

Checks that the packages of the command line are installed. The commands are in `cli`.
"""

import sys
from collections.abc import Sequence

_NEEDED = ("click", "rich")


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs one command and returns the exit code. `arguments` defaults to those of the process."""
    try:
        from .cli import run
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in _NEEDED:
            raise
        print(f"raftfast: {error.name} is not installed; run: pip install {' '.join(_NEEDED)}", file=sys.stderr)
        return 2
    return run(arguments)


if __name__ == "__main__":
    sys.exit(main())
