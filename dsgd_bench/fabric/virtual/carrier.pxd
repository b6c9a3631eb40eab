from dsgd_bench.fabric.virtual.flows cimport Flow, Flows
from dsgd_bench.fabric.virtual.scheduler cimport Schedule


cdef class Carrier:
    cdef Schedule _world
    cdef Flows _flows
    cdef dict _waiting
    cdef list _due
    cdef object _task

    cpdef Flow send(self, links, double size, double at)
    cdef _come_back(self)
