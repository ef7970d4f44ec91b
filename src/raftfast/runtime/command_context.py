"""The context variables that commands see, whichever caller made the node apply them."""

import contextvars
import decimal

IS_UPDATING_STATE = contextvars.ContextVar("raftfast.is_updating_state", default=False)
"""Whether the running code applies an entry, or puts a restored state in place."""


def detached_context() -> contextvars.Context:
    """Returns a copy of the current context that later changes do not reach.

    An empty context would lose what the program has set before it started the node, such as a decimal precision.
    """
    context = contextvars.copy_context()
    # The copy would share the mutable decimal context with the task that starts the node.
    context.run(decimal.setcontext, decimal.getcontext().copy())
    return context


def new_command_context() -> contextvars.Context:
    """Returns a `detached_context` for code that changes the state."""
    context = detached_context()
    context.run(IS_UPDATING_STATE.set, True)
    return context
