"""`raftfast recover --dir D`: makes a survivor a single-node cluster after the majority was lost for good.

Without the long flag the command only prints what it would do. `raftfast.node.restore` makes the plan.
"""

from pathlib import Path

import click

from raftfast.errors import StorageError
from raftfast.node.restore import Recovery, plan_of_folder, recover
from raftfast.runtime.storage import LOCK_NAME, Disk
from raftfast.runtime.storage.folder import refuse_if_copied

from .folder_in_use import advice_if_in_use
from .text import printable, warn

_FLAG = "--i-understand-that-acknowledged-writes-may-be-lost"


@click.command("recover")
@click.option(
    "--dir", "directory", required=True, type=click.Path(path_type=Path), help="Data directory of the surviving node."
)
@click.option(_FLAG, "understood", is_flag=True, help="Make the change. Without this flag, only show it.")
def command(directory: Path, understood: bool) -> None:
    """Rebuild a cluster from one surviving member.

    Use this command only if the quorum is lost PERMANENTLY. If the lost members come back later, you have a split
    brain: two clusters with different data.

    The node becomes a single-node cluster with a new cluster id. It forgets all other members and takes over their
    slots. Acknowledged writes that this node does not have are lost. Stop the node first.

    If several members survive, run this command on each without the long flag. Recover the one whose log ends with the
    highest term, and among those with the highest index.
    """
    if not understood:
        plan = plan_of_folder(str(directory))
        _print_plan(directory, plan, "would become a single-node cluster; nothing was changed")
        raise click.ClickException(f"nothing was changed; to recover the cluster, add {_FLAG}")
    with advice_if_in_use(directory, "stop the node first"):
        plan, copy = recover(str(directory))
    _print_plan(directory, plan, "is now a single-node cluster")
    click.echo(f"  copy       {printable(copy)}: the file before the change")
    click.echo(
        "  next       start this node, then the others with empty data directories (add them with CLUSTER MEET if "
        "they have no peers); never start them with their old ones"
    )
    try:
        refuse_if_copied(str(directory), Disk())
    except StorageError:
        warn(f"{directory} is a copy: make sure that the original never starts, and remove {directory / LOCK_NAME}")


def _print_plan(directory: Path, plan: Recovery, what: str) -> None:
    click.echo(f"{printable(str(directory))}: {what}")
    click.echo(f"  node       {plan.node_id}{', until now a learner' if plan.learner else ''}")
    click.echo(f"  log        ends at index {plan.last_index}, term {plan.last_term}: all later writes are lost")
    click.echo(f"  uncertain  {plan.uncertain} entries, perhaps never committed, are treated as committed")
    if plan.revision is None:
        click.echo(
            "  numbers    the cluster's level is too low to skip the job ids, fencing tokens and revisions of lost "
            "writes: to skip them, write a backup afterwards and restore it"
        )
    for node_id in plan.left_behind:
        click.echo(f"  forgotten  {node_id}")
