# Reads node lines that have the usual form, which needs fewer checks.
#
# Included by nodesconf_c.pyx. No errors are raised here. An unusual or invalid line is left to the rules in
# nodesconf_lines, which both twins share.

cdef uint64_t PORT_OFFSET = _BUS_PORT_OFFSET

# The meaning of a flags column.
cdef struct Flags:
    PyObject *names  # a tuple in FLAG_TUPLES
    bint replica
    bint myself

cdef dict FLAG_TUPLES = {}  # keeps each combination of flags alive; nothing is ever removed

# The flags columns seen lately. A file has only a few. They are found by their bytes, without creating an object.
cdef struct Column:
    char text[MAX_COLUMN_BYTES + 1]  # with the blank that follows
    Py_ssize_t size  # the length of `text`
    uint64_t word  # the first eight bytes of `text` in the machine's byte order, to be compared under `mask`
    uint64_t mask
    Flags flags

cdef Column COLUMNS[MAX_COLUMNS]
cdef int COLUMN_COUNT = 0

# A node line. The cursors point into it. No Python object is created before the whole line is known to be usual.
cdef struct NodeLine:
    Cursor id
    Cursor ip
    Cursor ports  # text of `:port@cport` in the line that last set these numbers; empty if there is none
    Cursor hostname
    Flags flags  # its `names` are NULL if the flags column is not in COLUMNS
    Cursor column  # the text of the flags column in that case
    Cursor primary  # empty if there is no primary
    Cursor open_slots  # the end of the line, from the blank before its first open slot
    uint64_t port
    uint64_t cport
    uint64_t ping
    uint64_t pong
    uint64_t epoch
    bint connected
    int aux_count
    int range_count
    Aux aux[MAX_AUX]
    unsigned short firsts[MAX_RANGES]
    unsigned short lasts[MAX_RANGES]


cdef inline bint take_ports(Cursor c, uint64_t *port, uint64_t *cport) noexcept nogil:
    """Reads `port` or `port@cport`, which must be all that the cursor has left."""
    if not take_number(&c, LAST_PORT, port):
        return False
    if take_byte(&c, c"@"):
        if not take_number(&c, LAST_PORT, cport):
            return False
    else:
        cport[0] = port[0] + PORT_OFFSET  # can't overflow: both are small
        if cport[0] > LAST_PORT:
            return False
    return c.at == c.end


cdef inline bint take_aux(Cursor *c, NodeLine *node) noexcept nogil:
    """Takes the aux fields, each after a comma, if they are valid. The caller must check that a blank follows."""
    while take_byte(c, c","):
        if node.aux_count == MAX_AUX or not take_aux_field(c, &node.aux[node.aux_count]):
            return False
        node.aux_count += 1
    return True


cdef inline bint take_same_ports(Cursor *c, NodeLine *node) noexcept nogil:
    """Takes `ip:port@cport` if its ports have the same text as in an earlier line and the ip has no colon."""
    cdef Cursor at = c[0]
    cdef Py_ssize_t size = node.ports.end - node.ports.at
    while at.at < at.end and KINDS[at.at[0]] & FIELD and at.at[0] != c":":
        at.at += 1
    if size == 0 or at.end - at.at <= size or memcmp(at.at, node.ports.at, size) != 0 or KINDS[at.at[size]] & FIELD:
        return False
    node.ip.at = c.at
    node.ip.end = at.at
    c.at = at.at + size
    return True


cdef inline bint take_other_ports(Cursor *c, NodeLine *node) noexcept nogil:
    """Takes `ip:port` or `ip:port@cport`. The port begins after the last colon."""
    cdef Cursor ip, ports
    node.ports.at = node.ports.end = c.at
    take_run(c, FIELD, &ip)
    ports.at = ports.end = ip.end
    while ports.at > ip.at and (ports.at - 1)[0] != c":":
        ports.at -= 1
    if ports.at == ip.at or not take_ports(ports, &node.port, &node.cport):
        return False
    node.ports.at = ports.at - 1  # includes the colon
    node.ports.end = ports.end
    node.ip.at = ip.at
    node.ip.end = node.ports.at
    return True


cdef inline bint take_address(Cursor *c, NodeLine *node) noexcept nogil:
    if not take_same_ports(c, node) and not take_other_ports(c, node):
        return False
    if node.ip.end - node.ip.at > MAX_IP_BYTES:
        return False
    node.hostname.at = node.hostname.end = c.at
    node.aux_count = 0
    if not take_byte(c, c","):
        return True
    take_run(c, FIELD, &node.hostname)
    return take_aux(c, node)


cdef bint take_open_slot(Cursor *c, uint64_t *slot, bint *is_migrating, Cursor *node_id) noexcept nogil:
    """Takes a blank and `[slot->-id]` or `[slot-<-id]`."""
    if not take_text(c, b" [", 2) or not take_number(c, LAST_SLOT, slot):
        return False
    is_migrating[0] = take_text(c, b"->-", 3)
    return (is_migrating[0] or take_text(c, b"-<-", 3)) and take_id(c, node_id) and take_byte(c, c"]")


cdef bint are_open_slots(Cursor c) noexcept nogil:
    """Returns whether the cursor has only open slots, in ascending order."""
    cdef uint64_t slot, least = 0
    cdef bint is_migrating
    cdef Cursor node_id
    while c.at < c.end:
        if not take_open_slot(&c, &slot, &is_migrating, &node_id) or slot < least:
            return False
        least = slot + 1
    return True


cdef inline bint take_slots(Cursor *c, NodeLine *node) noexcept nogil:
    """Takes the rest of the line if it has owned slots, ascending and merged, and then open slots."""
    cdef uint64_t first, last, least = 0
    node.range_count = 0
    node.open_slots.at = node.open_slots.end = c.end
    while c.at < c.end:
        if c.end - c.at > 1 and c.at[1] == c"[":
            node.open_slots.at = c.at
            return are_open_slots(node.open_slots)
        if not take_byte(c, c" ") or not take_number(c, LAST_SLOT, &first):
            return False
        last = first
        if take_byte(c, c"-") and not take_number(c, LAST_SLOT, &last):
            return False
        if first < least or last < first or node.range_count == MAX_RANGES:
            return False
        node.firsts[node.range_count] = <unsigned short>first
        node.lasts[node.range_count] = <unsigned short>last
        node.range_count += 1
        least = last + 2
    return True


cdef inline bint take_flags(Cursor *c, NodeLine *node) noexcept nogil:
    """Takes the flags column and the blank after it."""
    cdef int place
    cdef uint64_t word = 0
    if c.end - c.at >= 8:  # with fewer bytes left, the line is not usual
        memcpy(&word, c.at, 8)
    for place in range(COLUMN_COUNT):
        if (word ^ COLUMNS[place].word) & COLUMNS[place].mask == 0 and (
            take_text(c, COLUMNS[place].text, COLUMNS[place].size)
        ):
            node.flags = COLUMNS[place].flags
            return True
    node.flags.names = NULL
    return take_run(c, WORD, &node.column) > 0 and take_byte(c, c" ")


cdef inline bint take_link(Cursor *c, NodeLine *node) noexcept nogil:
    cdef Cursor link
    node.connected = take_text(c, b"connected", 9)
    if node.connected and (c.at == c.end or c.at[0] == c" "):
        return True
    if take_run(c, WORD, &link) == 0 and not node.connected:
        return False
    node.connected = False
    return True


cdef bint take_node(Cursor c, NodeLine *node) noexcept nogil:
    """Takes a node line that has the usual form. Returns False for any other line, valid or not."""
    if c.end - c.at > MAX_LINE_BYTES or not take_id(&c, &node.id) or not take_byte(&c, c" "):
        return False
    if (c.end - 1)[0] == c"\r":  # `at` can't pass `end`: the last byte that was taken is a blank
        c.end -= 1
    if not take_address(&c, node) or not take_byte(&c, c" ") or not take_flags(&c, node):
        return False
    node.primary.at = node.primary.end = c.at
    if not take_byte(&c, c"-") and not take_id(&c, &node.primary):
        return False
    return (
        take_byte(&c, c" ") and take_number(&c, UINT64_MAX, &node.ping)
        and take_byte(&c, c" ") and take_number(&c, UINT64_MAX, &node.pong)
        and take_byte(&c, c" ") and take_number(&c, UINT64_MAX, &node.epoch)
        and take_byte(&c, c" ") and take_link(&c, node) and take_slots(&c, node)
    )


cdef bint learn_flags(NodeLine *node) except -1:
    """Sets the flags of a line whose column is not in COLUMNS, and adds it. Returns False if it is long or invalid."""
    global COLUMN_COUNT
    cdef Py_ssize_t size = node.column.end - node.column.at
    cdef Column *column
    if size > MAX_COLUMN_BYTES:
        return False
    try:
        names = _flags_of(PyBytes_FromStringAndSize(<const char *>node.column.at, size))
    except ParseError:
        return False
    names = FLAG_TUPLES.setdefault(names, names)
    node.flags = Flags(<PyObject *>names, "slave" in names, "myself" in names)
    # No other thread runs from here on. A full table starts again, so that odd files don't slow down later ones.
    COLUMN_COUNT %= MAX_COLUMNS
    column = &COLUMNS[COLUMN_COUNT]
    memcpy(column.text, node.column.at, size)
    column.text[size] = c" "
    column.size = size + 1
    column.word = column.mask = 0
    memcpy(&column.word, column.text, min(column.size, 8))
    memset(&column.mask, 0xFF, min(column.size, 8))
    column.flags = node.flags
    COLUMN_COUNT += 1
    return True


cdef inline bint read_node(Cursor c, NodeLine *node) except -1:
    """Returns whether a line is a usual node line. `node` then has all its values."""
    return take_node(c, node) and (node.flags.names != NULL or learn_flags(node))


cdef inline tuple open_slots_of(Cursor c, bint migrating):
    """Returns the migrating or the importing slots among the open slots of a line."""
    cdef uint64_t slot
    cdef bint is_migrating
    cdef Cursor node_id
    if c.at == c.end:
        return ()
    cdef list pairs = []
    while take_open_slot(&c, &slot, &is_migrating, &node_id):
        if is_migrating == migrating:
            pairs.append((slot, text_of(node_id)))
    return tuple(pairs)


cdef inline tuple slots_of(NodeLine *node):
    cdef int place
    cdef tuple ranges, pair
    if node.range_count == 0:
        return ()
    ranges = PyTuple_New(node.range_count)
    for place in range(node.range_count):
        first = <object>node.firsts[place]
        pair = (first, first if node.lasts[place] == node.firsts[place] else <object>node.lasts[place])
        PyObject_GC_UnTrack(<void *>pair)  # holds only ints: the collector would untrack it on its first visit
        Py_INCREF(pair)  # PyTuple_SET_ITEM takes over this reference
        PyTuple_SET_ITEM(ranges, place, pair)
    PyObject_GC_UnTrack(<void *>ranges)
    return ranges


# The ports of the last node, and the same numbers as Python ints. Most nodes of a file have the same ports.
cdef object PORT = 0
cdef object CPORT = 0
cdef uint64_t PORT_VALUE = 0
cdef uint64_t CPORT_VALUE = 0

cdef Layout RECORD = layout_of(NodeRecord)
cdef Py_ssize_t ID_PLACE = field_place(NodeRecord, "id")
cdef Py_ssize_t IP_PLACE = field_place(NodeRecord, "ip")
cdef Py_ssize_t PORT_PLACE = field_place(NodeRecord, "port")
cdef Py_ssize_t CPORT_PLACE = field_place(NodeRecord, "cport")
cdef Py_ssize_t HOSTNAME_PLACE = field_place(NodeRecord, "hostname")
cdef Py_ssize_t AUX_PLACE = field_place(NodeRecord, "aux")
cdef Py_ssize_t FLAGS_PLACE = field_place(NodeRecord, "flags")
cdef Py_ssize_t PRIMARY_PLACE = field_place(NodeRecord, "primary_id")
cdef Py_ssize_t PING_PLACE = field_place(NodeRecord, "ping_sent")
cdef Py_ssize_t PONG_PLACE = field_place(NodeRecord, "pong_recv")
cdef Py_ssize_t EPOCH_PLACE = field_place(NodeRecord, "epoch")
cdef Py_ssize_t CONNECTED_PLACE = field_place(NodeRecord, "connected")
cdef Py_ssize_t SLOTS_PLACE = field_place(NodeRecord, "slots")
cdef Py_ssize_t MIGRATING_PLACE = field_place(NodeRecord, "migrating")
cdef Py_ssize_t IMPORTING_PLACE = field_place(NodeRecord, "importing")


cdef enum:
    RECORD_BYTES = 15 * 8  # the size of the fields above

if RECORD.size != RECORD_BYTES:
    raise ImportError("NodeRecord has other fields than nodesconf_c sets")


cdef object record_of(NodeLine *node, object node_id, object primary):
    """Returns the NodeRecord of a line. Skips the constructor, which would take most of the time."""
    global PORT, CPORT, PORT_VALUE, CPORT_VALUE
    cdef object record = raw_instance(<type>RECORD.kind)  # like new_instance, with a constant size
    memset(<char *><PyObject *>record + RECORD.first, 0, RECORD_BYTES)
    cdef dict aux = {}
    cdef int place
    for place in range(node.aux_count):
        put_aux_field(aux, &node.aux[place])
    if node.port != PORT_VALUE:
        PORT = node.port
        PORT_VALUE = node.port
    if node.cport != CPORT_VALUE:
        CPORT = node.cport
        CPORT_VALUE = node.cport
    put(record, ID_PLACE, node_id)
    give(record, IP_PLACE, new_text(node.ip))
    put(record, PORT_PLACE, PORT)
    put(record, CPORT_PLACE, CPORT)
    give(record, HOSTNAME_PLACE, new_text(node.hostname))
    put(record, AUX_PLACE, aux)
    put(record, FLAGS_PLACE, <object>node.flags.names)
    put(record, PRIMARY_PLACE, primary)
    give(record, PING_PLACE, PyLong_FromUnsignedLongLong(node.ping))
    give(record, PONG_PLACE, PyLong_FromUnsignedLongLong(node.pong))
    # The epoch column of a replica with a primary shows the epoch of the primary.
    cdef uint64_t epoch = 0 if node.flags.replica and primary is not None else node.epoch
    give(record, EPOCH_PLACE, PyLong_FromUnsignedLongLong(epoch))
    put(record, CONNECTED_PLACE, True if node.connected else False)
    put(record, SLOTS_PLACE, slots_of(node))
    put(record, MIGRATING_PLACE, open_slots_of(node.open_slots, True))
    put(record, IMPORTING_PLACE, open_slots_of(node.open_slots, False))
    return record
