"""A pool whose processes each have a client. docs/workers.md has the variables for the cluster.

python process_pool.py
"""

from concurrent.futures import ProcessPoolExecutor

from raftfast import blocking

node = blocking.Node.from_env(mode="client", ready_timeout=60)
squares = node.dict("squares", int)


def start_node() -> None:
    """Runs once in each process of the pool. The node is closed when that process ends."""
    node.start()


def work(number: int) -> None:
    squares.set(str(number), number * number)


if __name__ == "__main__":
    with node, ProcessPoolExecutor(2, initializer=start_node) as pool:
        list(pool.map(work, range(10)))
        print(squares.get("9"))
