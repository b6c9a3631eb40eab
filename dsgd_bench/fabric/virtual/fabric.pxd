from dsgd_bench.fabric.virtual.rank cimport VirtualRank
from dsgd_bench.fabric.virtual.scheduler cimport Schedule


cdef class World(Schedule):
    pass


cdef class VirtualFabric(VirtualRank):
    cdef public object ledger, offsets, near, reach, pause
    cdef dict _shared
    cdef long long _channels
    cdef double _coding
