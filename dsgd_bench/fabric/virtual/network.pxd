cimport cython


cdef class Costs:
    cdef double latency, overhead, per_byte, word, _asked
    cdef dict _measured

    @cython.locals(seconds=double, per_byte=double)
    cdef double operation(self, kind, double size)


cdef class Interconnect:
    cdef public object spec, size, cabling
    cdef public bint targets_answer, prices_updates
    cdef public double scale
    cdef public list nodes, ports
    cdef object _slow, _port_latency
    cdef list _out, _in
    cdef Costs _near, _far
    cdef tuple _update
    cdef dict _collectives

    cdef tuple _carry(self, source, target, double nbytes, double now, double ready)
    cdef double _late(self, source, target)
    cpdef double word(self, origin, target, double now)
