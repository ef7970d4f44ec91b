# Puts all fields of a frozen dataclass into a draft at once, a part of codec_c.pyx. Looking up each name takes twice as
# long. It serves records of strings and numbers.
#
# The call by which the garbage collector finds the references of an object gives the values of its attributes, without
# their names. CPython keeps them in one order for all instances of a class. It does not promise that, so `field_types`
# tries it out for each class. A record with other attributes than expected is read by name.


cdef struct Taking:
    PyObject* cls
    PyObject** types  # those of the fields that are left
    PyObject** entry  # where the next value goes
    PyObject** end
    Py_ssize_t size


cdef int take_field(PyObject* value, void* argument) except -1:
    cdef Taking* taking = <Taking*>argument
    if taking.entry == taking.end or type_of(value) != taking.types[0]:
        return value != taking.cls
    if type_of(value) == <PyObject*>str:
        taking.size += PyUnicode_GET_LENGTH(<object>value)
    Py_XINCREF(value)
    taking.entry[0] = value
    taking.entry += 1
    taking.types += 1
    return 0


cdef inline bint take_fields(Draft draft, _Node node, object record) except -1:
    """Adds the fields of a record to a draft, if their classes are just those of `field_types`."""
    cdef Py_ssize_t start = draft.used, count = len(node.types)
    cdef Taking taking
    if start + count > draft.capacity:
        resize(draft, 2 * start + count)
    taking.cls = <PyObject*>node.cls
    taking.types = PySequence_Fast_ITEMS(node.types)
    taking.entry = draft.entries + start
    taking.end = taking.entry + count
    taking.size = count * ENTRY_BYTES
    cdef bint has_others = Py_TYPE(record).tp_traverse(<PyObject*>record, take_field, &taking)
    draft.used = taking.entry - draft.entries
    if has_others or taking.entry != taking.end or draft.size + taking.size > draft.limit:
        drop(draft, start)
        return False
    draft.size += taking.size
    return True


cdef tuple field_types(_Node node):
    """Returns the classes of a record's fields, or None if `take_fields` is not for such records."""
    cls = node.cls
    shapes = [(<_Field>field).node.shape for field in node.parts]
    names = [(<_Field>field).name for field in node.parts]
    if not node.is_plain or not _records.is_frozen_with_dict(cls, names):
        return None
    shapes = [shape.inner if isinstance(shape, _shapes.OptionalShape) else shape for shape in shapes]
    if not all([isinstance(shape, _shapes.ScalarShape) for shape in shapes]):
        return None
    for order in (names, names[::-1]):
        record = new_object(cls)
        for name in order:
            PyObject_GenericSetAttr(record, name, name)
        if [part for part in _gc.get_referents(record) if part is not cls] != names:
            return None
    return tuple([shape.kind for shape in shapes])


cdef int check_taken(_Node node, object record, PyObject** entries) except -1:
    """Raises ValueError if a record lacks a field, so that `take_fields` has taken another attribute for it."""
    cdef Py_ssize_t at
    for at in range(len(node.parts)):
        name = (<_Field>node.parts[at]).name
        value = getattr(record, name, ABSENT)
        if <PyObject*>value != entries[at] and type(<object>entries[at]) is not bytes and name not in vars(record):
            raise ValueError(f"{node.cls.__name__}.{name} is missing")
    return 0
