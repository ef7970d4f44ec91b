# Tells quickly whether a record has an attribute that is no field, a part of codec_c.pyx and of walk_c.pyx.
#
# Asking for `__dict__` would create it, and slow down each later access to the record. The call by which the garbage
# collector finds the references of an object gives its class, and either that dict or the values of its attributes.

from cpython.dict cimport PyDict_GetItemWithError, PyDict_Next
from cpython.tuple cimport PyTuple_GET_ITEM, PyTuple_GET_SIZE

cdef extern from "Python.h":
    Py_ssize_t PyUnicode_GET_LENGTH(object text)
    Py_UCS4 PyUnicode_READ_CHAR(object text, Py_ssize_t at)
    Py_ssize_t Py_REFCNT(PyObject* value)
    void PyObject_GC_UnTrack(void* value)


cdef struct References:
    Py_ssize_t count
    bint has_dict


cdef int count_reference(PyObject* value, void* argument) except -1:
    (<References*>argument).count += 1
    (<References*>argument).has_dict |= Py_TYPE(<object>value) == <PyTypeObject*>dict
    return 0


cdef inline bint is_public(object name, frozenset usual) except -1:
    if type(name) is not str or (PyUnicode_GET_LENGTH(name) and PyUnicode_READ_CHAR(name, 0) == "_"):
        return False
    return name not in usual


cdef inline dict fuller_dict(object record, Py_ssize_t count):
    """Returns the `__dict__`, or None if it has only fields. Also None if `count`, from `names_of_class`, is -1."""
    cdef References references = References(0, False)
    if count < 0:
        return None
    Py_TYPE(record).tp_traverse(<PyObject*>record, count_reference, &references)
    if references.count == count + 1 and not (count == 1 and references.has_dict):
        return None
    return <dict?>record.__dict__


cdef inline object read_field(object record, dict own, object name):
    """`own` comes from `fuller_dict`. It is faster than `getattr`."""
    cdef PyObject* value = NULL if own is None else PyDict_GetItemWithError(own, name)
    return getattr(record, name, ABSENT) if value == NULL else <object>value
