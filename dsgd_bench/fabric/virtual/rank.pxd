from dsgd_bench.fabric.virtual.scheduler cimport Schedule


cdef class VirtualRank:
    cdef public Schedule world
    cdef public object rank, size
    cdef long long _meetings
    cdef double _carrying_until
