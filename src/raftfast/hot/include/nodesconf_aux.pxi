# Reads one aux field of an address. The names and the kinds of their values are those of `nodesconf_lines.AUX_FIELDS`.
#
# Included by nodesconf_c.pyx. No errors are raised for a field. An invalid one is left to the shared rules.

cdef extern from "<arpa/inet.h>" nogil:
    enum:
        AF_INET
        AF_INET6
    int inet_pton(int family, const char *text, void *address)

cdef enum AuxKind:
    TEXT_KIND
    PORT_KIND
    ID_KIND
    IPV4_KIND
    IPV6_KIND

cdef struct KnownAux:
    const char *prefix  # the name and an equals sign
    Py_ssize_t size  # the length of `prefix`
    uint64_t word  # its first eight bytes, which are cheaper to compare
    AuxKind kind

cdef struct Aux:
    int place  # in AUX_NAMES; -1 for an unknown name
    Cursor name  # only set for an unknown name
    Cursor value

cdef dict AUX_ORDER = _AUX_ORDER
cdef tuple AUX_NAMES = tuple(_AUX_FIELDS)
cdef tuple AUX_PREFIXES = tuple([f"{name}=".encode() for name in AUX_NAMES])  # owns the bytes of KNOWN_AUX
cdef KnownAux KNOWN_AUX[MAX_AUX]
cdef int KNOWN_AUX_COUNT = len(AUX_NAMES)


cdef int fill_known_aux() except -1:
    kinds = {"text": TEXT_KIND, "port": PORT_KIND, "id": ID_KIND, "ipv4": IPV4_KIND, "ipv6": IPV6_KIND}
    for place, prefix in enumerate(AUX_PREFIXES):
        if place == MAX_AUX or len(prefix) < 8:
            raise ImportError(f"KNOWN_AUX can't hold the aux field {prefix}")
        KNOWN_AUX[place] = KnownAux(PyBytes_AS_STRING(prefix), len(prefix), 0, kinds[_AUX_FIELDS[AUX_NAMES[place]]])
        memcpy(&KNOWN_AUX[place].word, PyBytes_AS_STRING(prefix), 8)
    return 0


fill_known_aux()


cdef bint is_ip(Cursor run, int family) noexcept nogil:
    """Asks the same function of the C library as `socket.inet_pton` in the shared rules."""
    cdef char text[MAX_IP_BYTES + 1]
    cdef unsigned char address[16]
    if run.end - run.at > MAX_IP_BYTES:
        return False
    memcpy(text, run.at, run.end - run.at)
    text[run.end - run.at] = 0
    return inet_pton(family, text, address) == 1


cdef inline bint take_aux_value(Cursor *c, AuxKind kind, Cursor *value) noexcept nogil:
    cdef uint64_t port
    if kind == ID_KIND:
        return take_id(c, value)
    if kind == PORT_KIND:
        value.at = c.at
        if not take_number(c, LAST_PORT, &port):
            return False
        value.end = c.at
        return True
    if take_run(c, AUX, value) == 0 or kind == TEXT_KIND:
        return True
    return is_ip(value[0], AF_INET if kind == IPV4_KIND else AF_INET6)


cdef inline bint take_aux_field(Cursor *c, Aux *aux) noexcept nogil:
    """Takes `name=value` if it is valid. The caller must check what follows."""
    cdef uint64_t word = 0
    cdef int place
    if c.end - c.at >= 8:  # with fewer bytes left, the name is not known
        memcpy(&word, c.at, 8)
    for place in range(KNOWN_AUX_COUNT - 1, -1, -1):  # the last fields are the most frequent
        if word == KNOWN_AUX[place].word and take_text(c, KNOWN_AUX[place].prefix, KNOWN_AUX[place].size):
            aux.place = place
            return take_aux_value(c, KNOWN_AUX[place].kind, &aux.value)
    aux.place = -1
    return take_run(c, AUX, &aux.name) > 0 and take_byte(c, c"=") and take_aux_value(c, TEXT_KIND, &aux.value)


cdef inline int put_aux_field(dict fields, Aux *aux) except -1:
    if aux.place < 0:
        fields[decoded(aux.name)] = decoded(aux.value)
    else:
        value = decoded(aux.value) if KNOWN_AUX[aux.place].kind == TEXT_KIND else text_of(aux.value)
        fields[<object>PyTuple_GET_ITEM(AUX_NAMES, aux.place)] = value
    return 0


cdef inline object decoded(Cursor run):
    return PyUnicode_DecodeUTF8(<const char *>run.at, run.end - run.at, "surrogateescape")
