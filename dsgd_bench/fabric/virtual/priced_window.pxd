cimport cython

from dsgd_bench.fabric.virtual.network cimport Interconnect
from dsgd_bench.fabric.virtual.rank cimport VirtualRank
from dsgd_bench.fabric.virtual.scheduler cimport Schedule


cdef class _Priced:
    cdef public object kind, local, remote, done
    cdef double size


cdef class PricedWindow:
    cdef public object memory
    cdef VirtualRank _fabric
    cdef Schedule _world
    cdef Interconnect _network
    cdef object _rank
    cdef list _parts
    cdef bint _hardware
    cdef double _scale
    cdef dict _pending

    cdef _Priced _begin(self, kind, rank, remote, local)
    cdef _price(self, kind, rank, double nbytes)
    cdef _charge(self, kind, rank, double nbytes, double now)

    @cython.locals(one=_Priced)
    cdef _complete(self, operations, rank)

    @cython.locals(left=double)
    cdef _wait(self, until)


cdef class PricedVectorWindow(PricedWindow):
    pass


cdef class PricedWordWindow(PricedWindow):
    cdef object _at_hand, _id

    cpdef read(self, rank, index)
    cdef _reach(self, rank)
