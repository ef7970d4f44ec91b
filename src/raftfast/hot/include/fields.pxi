# Access to the fields of slotted classes by their offset, which fills a new instance without a call for each field.
#
# Included by wire_c.pyx and nodesconf_c.pyx. The offsets are read once, at import, from the member descriptors of the
# class. If a field is not a slot, the import fails with ImportError, so nothing about a class is assumed here.

from cpython.object cimport PyObject
from cpython.ref cimport Py_INCREF
from libc.string cimport memset

from types import MemberDescriptorType as _MemberDescriptorType

cdef extern from "structmember.h":
    const int T_OBJECT_EX
    ctypedef struct PyMemberDef:
        int type
        Py_ssize_t offset
    ctypedef struct PyMemberDescrObject:
        PyMemberDef *d_member

cdef extern from "Python.h":
    object raw_instance "_PyObject_GC_New"(type kind)
    object zeroed_instance "PyType_GenericAlloc"(type kind, Py_ssize_t items)


cdef struct Layout:
    PyObject *kind  # an owned reference that is never released
    Py_ssize_t first  # offset of the first field
    Py_ssize_t size  # size of all fields in bytes


cdef Layout layout_of(object kind) except *:
    """Returns the layout of a class. Raises ImportError if its instances have anything except fields in slots."""
    cdef Layout layout
    cdef Py_ssize_t least = object.__basicsize__, count = len(kind.__dataclass_fields__)
    if kind.__basicsize__ != least + count * <Py_ssize_t>sizeof(PyObject *) or kind.__itemsize__:
        raise ImportError(f"{kind.__name__} has other fields or bases than {count} slots")
    Py_INCREF(kind)
    layout.kind = <PyObject *>kind
    layout.first = least
    layout.size = count * sizeof(PyObject *)
    return layout


cdef inline object new_instance(Layout *layout):
    """Returns a new instance with no field set. The cyclic garbage collector does not track it.

    Use this only if no field can lead back to the instance. CPython itself untracks tuples and dicts of such values,
    because visiting thousands of instances is slow.
    """
    cdef object made
    if layout.size == 0:
        return zeroed_instance(<type>layout.kind, 0)  # the collector does not track classes without fields
    made = raw_instance(<type>layout.kind)
    memset(<char *><PyObject *>made + layout.first, 0, layout.size)
    return made


cdef Py_ssize_t field_place(object kind, str name) except -1:
    """Returns the offset of the field `name` in instances of `kind`, in bytes."""
    cdef object slot = kind.__dict__.get(name)
    if type(slot) is not _MemberDescriptorType or slot.__objclass__ is not kind:
        raise ImportError(f"{kind.__name__}.{name} is not a slot")
    cdef PyMemberDef *member = (<PyMemberDescrObject *>slot).d_member
    if member.type != T_OBJECT_EX:
        raise ImportError(f"{kind.__name__}.{name} is not a slot for an object")
    return member.offset


cdef inline void give(object instance, Py_ssize_t place, PyObject *value) noexcept:
    """Sets a field that has no value yet. The instance takes over the reference to `value`."""
    (<PyObject **>(<char *><PyObject *>instance + place))[0] = value


cdef inline void put(object instance, Py_ssize_t place, object value) noexcept:
    """Sets a field that has no value yet. The instance gets a new reference to `value`."""
    Py_INCREF(value)
    give(instance, place, <PyObject *>value)


cdef inline PyObject *field_of(object instance, Py_ssize_t place) noexcept:
    """Returns a borrowed reference to a field, or NULL if the field is not set."""
    return (<PyObject **>(<char *><PyObject *>instance + place))[0]
