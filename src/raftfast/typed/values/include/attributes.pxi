# Tells quickly whether a record has an attribute that is no field, a part of codec_c.pyx and of walk_c.pyx.
#
# Asking for `__dict__` would create it, and slow down each later access to the record. The call by which the garbage
# collector finds the references of an object gives its class, and either that dict or the values of its attributes.


cdef struct References:
    Py_ssize_t count
    bint has_dict


cdef int count_reference(PyObject* value, void* argument) except -1:
    (<References*>argument).count += 1
    (<References*>argument).has_dict |= Py_TYPE(<object>value) == <PyTypeObject*>dict
    return 0


cdef inline bint has_attributes(object record, frozenset usual, Py_ssize_t count) except -1:
    """`usual` and `count` come from `names_of_class`. Names that begin with `_` don't count."""
    cdef References references = References(0, False)
    if count >= 0:
        Py_TYPE(record).tp_traverse(<PyObject*>record, count_reference, &references)
        if references.count == count + 1 and not (count == 1 and references.has_dict):
            return False
    for name in <dict?>record.__dict__:
        if name not in usual and type(name) is str and not (<str>name).startswith("_"):
            return True
    return False
