"""`raftfast secret FILE`: creates a cluster secret. Every process that has the secret can act as a member."""

import os
import secrets
from pathlib import Path

import click

from raftfast.runtime.storage import Disk

from .text import printable, warn


@click.command("secret")
@click.argument("file", type=click.Path(path_type=Path))
def command(file: Path) -> None:
    """Create a cluster secret in a new file.

    FILE must not exist yet. Only its owner can read it. Give the same file to all members of the cluster: raftfast
    serve --secret-file FILE, or raftfast.Node(secret_file=...).

    A secret file is in UTF-8, and has one or two secrets of 16 to 1,024 bytes, each on a line of its own. A line that
    begins with `#` is a comment. So is a line that begins with `//`, `;` or `--` and a blank. A `#` later in the line
    is a part of the secret. A secret may begin with `#` if it is the only word in its file. To replace such a secret,
    pass both as `secret=(new, old)`, because the file would skip the old one. `secret=` and RAFTFAST_SECRET follow the
    same rules, except that a single text without a line end is always the secret.

    The password and ACL files of `raftfast serve` have the same encoding and comments. In an ACL file, a `#` between
    blanks begins a comment too.
    """
    make_secret(file)
    click.echo(f"{printable(str(file))}: new secret; give it to all members of the cluster and keep it private")


def make_secret(file: Path) -> None:
    """Writes a new secret to `file`, durably. Raises FileExistsError if the file exists."""
    with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as opened:
        opened.write(f"{secrets.token_urlsafe(32)}\n")
        opened.flush()
        Disk().fsync(opened.fileno())
    try:
        Disk().fsync_folder(str(file.parent))
    except OSError as error:  # a user may be allowed to write to a folder, but not to open it
        warn(f"a power cut may lose {file}: its directory can't be synced: {error}")
