# Writes node lines that have the usual form, which needs fewer checks.
#
# Included by nodesconf_c.pyx. No errors are raised here. For an unusual or invalid record the result is None, and the
# rules in nodesconf_lines and nodesconf_file, which both twins share, decide.
#
# Each `write_` function checks a value and appends it. If it returns False, the text is of no further use.

from cpython.mem cimport PyMem_Realloc

cdef extern from "Python.h":
    bint is_ascii "PyUnicode_IS_ASCII"(object text)

cdef dict FLAGS_TEXT = {}  # flags of a record → column; a cache of up to 256
cdef object UNSET = object()

cdef struct Text:
    char *start  # NULL, or `capacity` bytes, which the creator frees
    Py_ssize_t size
    Py_ssize_t capacity


cdef inline char *reserve(Text *text, Py_ssize_t size) except NULL:
    """Makes room for `size` more bytes, and returns where they go."""
    cdef char *grown
    if text.capacity - text.size <= size:
        grown = <char *>PyMem_Realloc(text.start, 2 * (text.size + size) + 256)
        if grown == NULL:
            raise MemoryError
        text.start = grown
        text.capacity = 2 * (text.size + size) + 256
    return text.start + text.size


cdef inline int append(Text *text, const char *data, Py_ssize_t size) except -1:
    memcpy(reserve(text, size), data, size)
    text.size += size
    return 0


cdef inline int append_number(Text *text, uint64_t number) except -1:
    cdef char *to = reserve(text, 20)
    text.size += put_decimal(to, number)
    return 0


cdef inline object field(object node, Py_ssize_t place):
    """Returns a field of an object whose type is exactly NodeRecord."""
    cdef PyObject *value = field_of(node, place)
    return UNSET if value == NULL else <object>value


cdef inline bint read_number(object number, uint64_t most, uint64_t *value) except -1:
    """Returns whether `number` is an int (not a bool) from 0 to `most`. Numbers from 2**63 on are unusual."""
    if type(number) is not int:
        return False
    cdef int overflow = 0
    cdef long long signed_value = PyLong_AsLongLongAndOverflow(number, &overflow)
    value[0] = <uint64_t>signed_value
    return overflow == 0 and signed_value >= 0 and value[0] <= most


cdef inline bint write_number(Text *text, char before, object number, uint64_t most) except -1:
    cdef uint64_t value
    if not read_number(number, most, &value):
        return False
    append(text, &before, 1)
    append_number(text, value)
    return True


cdef inline bint read_ascii(object word, Cursor *c) except -1:
    """Returns whether `word` is a str with only ASCII characters. `c` then points into it."""
    if type(word) is not str or not is_ascii(word):
        return False
    c.at = <const unsigned char *>PyUnicode_DATA(<PyObject *>word)
    c.end = c.at + len(<str>word)
    return True


cdef inline bint write_word(Text *text, object word, Py_ssize_t max_size) except -1:
    cdef Cursor c, run
    if not read_ascii(word, &c) or take_run(&c, FIELD, &run) > max_size or c.at != c.end:
        return False
    append(text, <const char *>run.at, run.end - run.at)
    return True


cdef inline bint write_id(Text *text, object word) except -1:
    cdef Cursor c, run
    if not read_ascii(word, &c) or not take_id(&c, &run) or c.at != c.end:
        return False
    append(text, <const char *>run.at, ID_BYTES)
    return True


cdef bint write_aux_field(Text *text, object name, object value) except -1:
    """Writes a comma and `name=value`, and checks the field by reading it."""
    cdef Py_ssize_t start = text.size + 1
    cdef Cursor c
    cdef Aux taken
    if not read_ascii(name, &c) or type(value) is not str:
        return False
    append(text, b",", 1)
    append(text, <const char *>c.at, c.end - c.at)
    append(text, b"=", 1)
    if read_ascii(value, &c):
        append(text, <const char *>c.at, c.end - c.at)
    else:
        try:
            encoded = (<str>value).encode("utf-8", "surrogateescape")
        except UnicodeEncodeError:
            return False
        append(text, PyBytes_AS_STRING(encoded), PyBytes_GET_SIZE(encoded))
    c.at = <const unsigned char *>text.start + start
    c.end = <const unsigned char *>text.start + text.size
    return take_aux_field(&c, &taken) and c.at == c.end


cdef bint write_aux(Text *text, object aux) except -1:
    """Writes the known aux fields in their order, and then the others, sorted by name."""
    cdef uint64_t known = 0  # a bit for each place in AUX_NAMES
    cdef list others = None
    cdef int place
    if type(aux) is not dict:
        return False
    for name in <dict>aux:
        if type(name) is not str:
            return False
        place = AUX_ORDER.get(name, -1)
        if place >= 0:
            known |= <uint64_t>1 << place
        elif others is None:
            others = [name]
        else:
            others.append(name)
    for place in range(KNOWN_AUX_COUNT):
        if known >> place & 1 and not write_aux_field(text, AUX_NAMES[place], (<dict>aux).get(AUX_NAMES[place])):
            return False
    if others is not None:
        for name in sorted(others):
            if not write_aux_field(text, name, (<dict>aux).get(name)):
                return False
    return True


cdef bint write_flags(Text *text, object flags) except -1:
    if type(flags) is not tuple:
        return False
    for flag in <tuple>flags:
        if type(flag) is not str:  # an object that only compares equal to a str must not match
            return False
    cdef bytes column = FLAGS_TEXT.get(flags)
    if column is None:
        try:
            column = f" {_flags_column(flags)} ".encode()
        except ParseError:
            return False
        if len(FLAGS_TEXT) == 256:
            FLAGS_TEXT.clear()
        FLAGS_TEXT[flags] = column
    append(text, PyBytes_AS_STRING(column), PyBytes_GET_SIZE(column))
    return True


cdef bint write_slots(Text *text, object slots, char *owned) except -1:
    """Writes slots that are ascending and merged. Unless `owned` is NULL, they must be free there, and are marked."""
    cdef uint64_t first, last = 0, least = 0
    if type(slots) is not tuple:
        return False
    for pair in <tuple>slots:
        if type(pair) is not tuple or len(<tuple>pair) != 2:
            return False
        if not read_number((<tuple>pair)[0], LAST_SLOT, &first) or not read_number((<tuple>pair)[1], LAST_SLOT, &last):
            return False
        if first < least or last < first:
            return False
        if owned != NULL:
            if memchr(owned + first, 1, last - first + 1) != NULL:
                return False
            memset(owned + first, 1, last - first + 1)
        append(text, b" ", 1)
        append_number(text, first)
        if last != first:
            append(text, b"-", 1)
            append_number(text, last)
        least = last + 2
    return True


cdef inline bint is_empty(object pairs):
    return type(pairs) is tuple and len(<tuple>pairs) == 0


cdef bint write_open_slots(Text *text, object migrating, object importing) except -1:
    """Writes open slots in ascending order, if no slot is open twice."""
    cdef Py_ssize_t start = text.size
    cdef uint64_t slot
    if is_empty(migrating) and is_empty(importing):
        return True
    cdef list items = []
    for arrow, pairs in ((b"->-", migrating), (b"-<-", importing)):
        if type(pairs) is not tuple:
            return False
        for pair in <tuple>pairs:
            if type(pair) is not tuple or len(<tuple>pair) != 2:
                return False
            if not read_number(pair[0], LAST_SLOT, &slot) or type(pair[1]) is not str:
                return False
            items.append((slot, arrow, pair[1]))
    for slot, arrow, node_id in sorted(items):
        append(text, b" [", 2)
        append_number(text, slot)
        append(text, PyBytes_AS_STRING(arrow), 3)
        if not write_id(text, node_id):
            return False
        append(text, b"]", 1)
    return are_open_slots(Cursor(<unsigned char *>text.start + start, <unsigned char *>text.start + text.size))


cdef bint write_address(Text *text, object node) except -1:
    append(text, b" ", 1)
    if not (
        write_word(text, field(node, IP_PLACE), MAX_IP_BYTES)
        and write_number(text, c":", field(node, PORT_PLACE), LAST_PORT)
        and write_number(text, c"@", field(node, CPORT_PLACE), LAST_PORT)
    ):
        return False
    append(text, b",", 1)
    return write_word(text, field(node, HOSTNAME_PLACE), MAX_HOSTNAME_BYTES) and write_aux(text, field(node, AUX_PLACE))


cdef bint write_node(Text *text, object node, object epoch, char *owned) except -1:
    """Writes the line of a NodeRecord with this epoch, without a line end. For `owned`, see `write_slots`."""
    cdef Py_ssize_t start = text.size
    if not (
        write_id(text, field(node, ID_PLACE)) and write_address(text, node)
        and write_flags(text, field(node, FLAGS_PLACE))
    ):
        return False
    primary_id = field(node, PRIMARY_PLACE)
    if primary_id is None:
        append(text, b"-", 1)
    elif not write_id(text, primary_id):
        return False
    if not (
        write_number(text, c" ", field(node, PING_PLACE), UINT64_MAX)
        and write_number(text, c" ", field(node, PONG_PLACE), UINT64_MAX)
        and write_number(text, c" ", epoch, UINT64_MAX)
    ):
        return False
    connected = field(node, CONNECTED_PLACE)
    if connected is True:
        append(text, b" connected", 10)
    elif connected is False:
        append(text, b" disconnected", 13)
    else:
        return False
    return (
        write_slots(text, field(node, SLOTS_PLACE), owned)
        and write_open_slots(text, field(node, MIGRATING_PLACE), field(node, IMPORTING_PLACE))
        and text.size - start <= MAX_LINE_BYTES
    )


cdef object node_text(object node):
    """Returns the line of a usual record, or None for any other object."""
    cdef Text text = Text(NULL, 0, 0)
    try:
        if type(node) is NodeRecord and write_node(&text, node, field(node, EPOCH_PLACE), NULL):
            return PyBytes_FromStringAndSize(text.start, text.size)
        return None
    finally:
        PyMem_Free(text.start)


cdef bint write_nodes(Text *text, dict by_id) except -1:
    """Writes the lines of a file by ascending id. Checks what `ConfReader` would: `myself`, slots and primaries."""
    cdef char owned[2 * MAX_RANGES]  # one for each slot
    cdef Py_ssize_t myself_count = 0
    cdef uint64_t own_epoch
    memset(owned, 0, sizeof(owned))
    for node_id in sorted(by_id):
        node = by_id[node_id]
        flags = field(node, FLAGS_PLACE)
        epoch = field(node, EPOCH_PLACE)
        primary_id = field(node, PRIMARY_PLACE)
        if type(flags) is not tuple or not read_number(epoch, UINT64_MAX, &own_epoch):
            return False
        if primary_id is not None:
            primary = by_id.get(primary_id) if type(primary_id) is str else None
            if primary is None:
                return False
            if has_flag(flags, "slave"):
                epoch = field(primary, EPOCH_PLACE)
        if has_flag(flags, "meet") or has_flag(flags, "handshake") or not write_node(text, node, epoch, owned):
            return False
        append(text, b"\n", 1)
        if has_flag(flags, "myself"):
            myself_count += 1
        elif not is_empty(field(node, MIGRATING_PLACE)) or not is_empty(field(node, IMPORTING_PLACE)):
            return False  # the shared rules move them to the line of myself
    return myself_count == 1


cdef inline bint has_flag(object flags, str name) except -1:
    for flag in <tuple>flags:
        if type(flag) is str and <str>flag == name:
            return True
    return False


cdef object nodes_text(object nodes):
    """Returns the node lines of a file, or None unless all records are usual and fit together."""
    cdef dict by_id = {}
    cdef Text text = Text(NULL, 0, 0)
    if type(nodes) is not tuple:
        return None
    for node in <tuple>nodes:
        node_id = field(node, ID_PLACE) if type(node) is NodeRecord else None
        if type(node_id) is not str:
            return None
        by_id[node_id] = node
    try:
        if len(by_id) == len(<tuple>nodes) and write_nodes(&text, by_id):
            return PyBytes_FromStringAndSize(text.start, text.size)
        return None
    finally:
        PyMem_Free(text.start)
