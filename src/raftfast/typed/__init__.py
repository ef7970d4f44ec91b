"""Typed replicated state, in three folders. Each uses only those before it.

- `values` converts values to JSON and back, by their type hints.
- `state` has `State`, which services subclass, and its commands.
- `containers` has the ready-made dict, set, counter, queue and lock.

The files here join them. `router` is the node's state machine, `shared` has the node's methods, and `versions` lets
members run different programs.
"""
