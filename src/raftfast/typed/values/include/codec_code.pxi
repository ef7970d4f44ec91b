# Runs code such as `__post_init__` for a record that was read, and undoes what it does to the fields. A part of
# codec_c.pyx.
#
# This repeats the end of `RecordShape.make`, and `keep` for the values that get their parts back in place.

from cpython.tuple cimport PyTuple_New, PyTuple_SET_ITEM


cdef extern from "Python.h":
    object call_with_names "PyObject_Vectorcall"(object function, PyObject** arguments, size_t count, object names)


cdef int run_code(_Node node, object record, list values, int depth) except -1:
    """`record` is filled with `values`, whose depth is `depth`."""
    cdef list saved = [], kept = []
    cdef _Field field
    cdef Py_ssize_t at, count
    for at in range(len(node.parts)):
        field = <_Field>node.parts[at]
        value = values[at]
        count = len(saved)
        if not (is_single(field.node.kind) or save_field(saved, node, field, value, depth) or type(value) in SCALARS):
            del saved[count:]
            kept.append((at, field.node.shape.keep(value, depth)))
    try:
        call_code(node, record, values)
    except (MemoryError, RecursionError):
        raise
    except Exception as error:
        _records.warn_of_error(node.shape.name, type(error).__name__)
    for inner, value, parts in saved:
        if (<_Node>inner).kind == RECORD:
            fill_record(<_Node>inner, value, <list>parts)
        elif (<_Node>inner).kind == LIST:
            (<list>value)[:] = parts
        else:
            (<dict>value).clear()
            (<dict>value).update(parts)
    for at, restore in kept:
        values[at] = restore()
    return fill_record(node, record, values)


cdef inline int call_code(_Node node, object record, list values) except -1:
    cdef Py_ssize_t at, count = len(node.names)
    cdef dict named
    if node.derives_by_init:
        arguments = PyTuple_New(1 + count)
        for at in range(1 + count):
            value = values[at - 1] if at else record
            Py_INCREF(value)
            PyTuple_SET_ITEM(arguments, at, value)
        call_with_names(node.cls.__init__, PySequence_Fast_ITEMS(arguments), 1, node.names)
    else:
        named = node.choices.copy()  # it has the names in their order, so it need not grow
        for at in range(count):
            named[node.names[at]] = values[at]
        node.derive(record, named)
    return 0


cdef inline bint can_fill(_Node node) noexcept:
    """Returns whether `fill_record` serves the records of a node."""
    return node.is_plain or node.derive is not None or node.all_fields is not None


cdef inline bint save_field(list saved, _Node node, _Field field, object value, int depth) except -1:
    """The `FIELDS_SET` of a model needs nothing, because the model gets a copy."""
    if node.all_fields is not None and field.position == len(node.parts) - 1:
        return True
    return save_parts(saved, field.node, value, depth)


cdef bint save_parts(list saved, _Node node, object value, int depth) except -1:
    """Adds each list, dict and record in a value to `saved`, with its node and a copy of its parts, the inner first.

    Returns False if the value has anything else that can change. Then its shape must keep it.
    """
    cdef Kind kind = node.kind
    cdef _Field field
    cdef dict values
    if is_single(kind):
        return True
    if kind == OPTIONAL:
        return value is None or save_parts(saved, node.item, value, depth)
    cls = type(value)
    if kind == JSON:
        if cls is list or cls is dict:
            return save_parts(saved, <_Node>node.parts[cls is dict], value, depth)
        return cls in SCALARS
    if kind == DURATION or (kind == TUPLE and is_single(node.item.kind)):
        return cls is node.cls
    if depth <= 0:  # a default factory may return any value
        return False
    if kind == LIST and cls is list:
        parts = list(value)
        for item in <list>parts:
            if not save_parts(saved, node.item, item, depth - 1):
                return False
    elif (kind == OBJECT or kind == PAIRS) and cls is dict and is_single(node.key.kind):
        parts = (<dict>value).copy()
        for item in (<dict>parts).values():
            if not save_parts(saved, node.item, item, depth - 1):
                return False
    elif kind == RECORD and cls is node.cls and can_fill(node):
        values = values_of(node, value)
        parts = []
        for field in node.parts:
            item = field_value(node, <PyObject*>field, value, values)
            if not save_field(saved, node, field, item, depth - 1):
                return False
            (<list>parts).append(item)
    else:
        return False
    saved.append((node, value, parts))
    return True
