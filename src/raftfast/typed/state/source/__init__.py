"""Reads the source of a command, and of the user's code that it names.

`reach` gives a digest of each part, and `search` finds the usual causes of nondeterminism. Both miss what they can't
reach by name, such as the code of a library.
"""

from .files import Body, Files
from .parts import Parts, differing
from .reach import BODY, Reach
from .recipes import modules_of, recipes_of
from .search import Search
from .syntax import digest_of

__all__ = ["BODY", "Body", "Files", "Parts", "Reach", "Search", "differing", "digest_of", "modules_of", "recipes_of"]
