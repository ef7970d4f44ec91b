"""The replicated part of the ready-made types: their tables, and the commands that every member applies to them."""
