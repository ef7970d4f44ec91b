"""`raftfast restore FILE --dir NEW`: creates a single-node cluster from a backup.

`raftfast.node.restore` does the work.
"""

from pathlib import Path

import click

from raftfast.node.restore import restore

from .folder_in_use import advice_if_in_use
from .text import printable


@click.command("restore")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--dir", "directory", required=True, type=click.Path(path_type=Path), help="New or empty data directory.")
def command(file: Path, directory: Path) -> None:
    """Create a new cluster from a backup.

    The cluster has one node, with a new node id and a new cluster id. It has all data of the backup and all slots that
    the old nodes owned. Stop all old members. Start the node, then the others with empty data directories. If they have
    no `peers`, add them with CLUSTER MEET. Running clients stop, and must be restarted.

    One lost member needs no backup: start it with an empty data directory. A restored node refuses to start while
    a member of the old cluster answers at one of its `peers`.
    """
    with advice_if_in_use(directory, "restore the backup into a new or empty data directory"):
        done = restore(str(file), str(directory))
    click.echo(f"{printable(str(directory))}: restored, state at index {done.index}")
    click.echo(f"  node       {done.node_id}, new")
    click.echo(f"  cluster    {done.cluster_id}, new")
    if done.slots:
        click.echo(f"  slots      {done.slots}")
    click.echo("  next       stop all old members, start this node, then ALL others with empty data directories")
    click.echo("  but        if the old cluster still runs, empty this data directory: one lost member needs no backup")
