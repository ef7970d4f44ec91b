# The C types of histogram.py. Each attribute must be listed here.

cimport cython

cdef tuple _BOUNDS


@cython.final
cdef class Histogram:
    cdef readonly list counts
    cdef readonly double seconds

    @cython.locals(bucket=Py_ssize_t, bound=double)
    cpdef add(self, double seconds)
