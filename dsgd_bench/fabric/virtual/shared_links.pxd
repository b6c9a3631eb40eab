from dsgd_bench.fabric.virtual.carrier cimport Carrier
from dsgd_bench.fabric.virtual.flows cimport Flow, Passage
from dsgd_bench.fabric.virtual.network cimport Interconnect


cdef class SharedInterconnect(Interconnect):
    cdef public Carrier carrier
    cdef list _outward, _inward, _both
    cdef object _switches
    cdef dict _wires, _loads
    cdef double _capped_until

    cpdef list route(self, source, target)
    cdef Flow _send(self, source, target, double nbytes, double at)
