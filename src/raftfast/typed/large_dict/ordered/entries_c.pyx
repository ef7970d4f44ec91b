# cython: language_level=3, auto_pickle=False, cdivision=True
"""Makes entries from the texts of rows, and keeps them in order. Its pure twin `entries_py` explains each name."""

# Each included file says who owns its memory, and why nothing overflows. All of them rely on the zero byte that follows
# the data of each bytes object.

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.list cimport PyList_GET_ITEM
from cpython.mem cimport PyMem_RawCalloc, PyMem_RawMalloc, PyMem_RawRealloc
from cpython.object cimport PyObject
from cpython.tuple cimport PyTuple_GetItem
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memmove, memset, strcmp, strlen, strncmp
from posix.mman cimport MAP_ANONYMOUS, MAP_FAILED, MAP_PRIVATE, PROT_READ, PROT_WRITE, madvise, mmap, munmap

from array import array

from raftfast.typed.values.shapes import packed, quoted

from .paths import Step

cdef extern from "Python.h":
    Py_ssize_t Py_REFCNT(PyObject* value)
    void PyMem_RawFree(void* data) nogil
    const char* strchrnul(const char* text, int byte) nogil
    const void* memrchr(const void* data, int byte, size_t size) nogil

cdef extern from "<sys/mman.h>":
    const int MREMAP_MAYMOVE
    void* mremap(void* data, size_t size, size_t new_size, int flags)

cdef extern from *:
    void __builtin_prefetch(const void* address) nogil  # any address is allowed
    int __builtin_clzll(uint64_t value) nogil

ctypedef const uint8_t* Text

cdef enum:
    END = 1
    SHIFT = 3  # is added to each byte of a text, so that none is zero or `END`
    CHUNK_BYTES = 3072

include "../include/memory.pxi"
include "include/payloads.pxi"
include "include/sorting.pxi"
include "include/reader.pxi"
include "include/chunks.pxi"


cdef inline const char* after_last_end(const char* entry, Py_ssize_t size) noexcept:
    """Returns what follows the last `END` among so many bytes, or the entry itself if there is none."""
    cdef const char* found = <const char*>memrchr(entry, END, size)
    return entry if found == NULL else found + 1


def spelled_keys(bytes piece not None):
    cdef list keys = []
    cdef bytes scratch = PyBytes_FromStringAndSize(NULL, len(piece) + 1)
    cdef char* text = PyBytes_AS_STRING(scratch)
    cdef const char* data = piece
    cdef Py_ssize_t at, size, start
    for at in range(len(piece)):
        text[at] = <uint8_t>data[at] - SHIFT
    at = 0
    while at < len(piece):
        size = strlen(data + at)
        if size < 2:
            raise ValueError("an entry has no part")
        start = min(after_last_end(data + at, size - 1) - data + 1, at + size - 1)
        keys.append(PyUnicode_DecodeUTF8(text + start, at + size - 1 - start, "surrogatepass"))
        at += size + 1
    return keys


def key_texts(bytes piece not None):
    cdef bytes scratch = PyBytes_FromStringAndSize(NULL, len(piece) + 2)
    cdef char* text = PyBytes_AS_STRING(scratch)
    cdef const char* data = piece
    cdef const char* key
    cdef Py_ssize_t size, at = 0, used = 0
    while at < len(piece):
        size = strlen(data + at)
        key = after_last_end(data + at, size)
        text[used] = b"," if used else b"["
        memcpy(text + used + 1, key, data + at + size - key)
        used += 1 + (data + at + size - key)
        at += size + 1
    text[used] = b"]"
    return text[: used + 1]


def differing(dict seen not None, tuple names not None):
    cdef list found = []
    cdef tuple cells
    cdef Py_ssize_t at
    for key, cells in seen.items():
        value = <object>PyTuple_GetItem(cells[0], 1)
        try:
            for at in range(len(names)):
                cell = dict.get(<dict>value, names[at]) if isinstance(value, dict) else getattr(value, names[at], None)
                if cell is not cells[at + 1]:
                    found.append(key)
                    break
        except Exception:
            found.append(key)
    return found
