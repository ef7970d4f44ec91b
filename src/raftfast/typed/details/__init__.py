"""The details of a snapshot: what the text of a value would lose, such as shared objects, subclasses and attributes."""
