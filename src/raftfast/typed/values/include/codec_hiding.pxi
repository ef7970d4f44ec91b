# Hides flat records from Python's garbage collector, a part of codec_c.pyx. `cycles` says why, and what is flat.
#
# CPython does the same for tuples. It is safe for any object: the collector takes what a hidden one refers to as alive.


cdef int is_visible_part(PyObject* part, void* _) except -1:
    if not PyType_IS_GC(Py_TYPE(<object>part)) or PyType_Check(<object>part) or not PyObject_GC_IsTracked(<object>part):
        return False
    for kind in LASTING:
        if PyObject_TypeCheck(<object>part, <PyTypeObject*>kind):
            return False
    return True


cdef int judge(_Node node, object value) except -1:
    """Hides a value of a flat node, unless it refers to an object that the collector knows. Then it reveals it."""
    cdef bint is_hidden
    if not node.is_flat or not PyObject_IS_GC(value):
        return 0
    is_hidden = node.cls not in EXPOSED and not Py_TYPE(value).tp_traverse(<PyObject*>value, is_visible_part, NULL)
    if is_hidden:
        PyObject_GC_UnTrack(<void*>value)
    elif not PyObject_GC_IsTracked(value):
        PyObject_GC_Track(<void*>value)
    return 0


cdef inline object hidden(_Node node, object value):
    """Returns a value that was just read, and hides it if the codec does that."""
    if node.hides:
        judge(node, value)
    return value
