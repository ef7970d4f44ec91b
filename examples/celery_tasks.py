"""A Celery worker whose child processes share a lock and a dict. docs/workers.md has the variables for the cluster.

export CELERY_BROKER_URL=redis://localhost:6379
celery -A celery_tasks worker --concurrency 4
celery -A celery_tasks call celery_tasks.charge --args '["ann", 5]'
"""

from celery import Celery, signals

from raftfast import blocking

app = Celery()
node = blocking.Node.from_env(mode="client")
balances = node.dict("balances", int)


@signals.worker_init.connect
def start_node(**details: object) -> None:
    """Runs before the worker forks, and not in programs that only send tasks. A child connects at its first call."""
    node.start()


@app.task
def charge(user: str, amount: int) -> None:
    with node.lock(f"balance of {user}"):
        balances.set(user, balances.get(user, 0) - amount)
