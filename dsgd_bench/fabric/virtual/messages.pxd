from dsgd_bench.fabric.virtual.rank cimport VirtualRank
from dsgd_bench.fabric.virtual.scheduler cimport Schedule


cdef class VirtualMessages:
    cdef VirtualRank _fabric
    cdef Schedule _world
    cdef list _boxes, _sends, _receives
    cdef object _mine

    cdef _send(self, values, rank, size)
    cdef _carry(self, letter)
    cdef _hand_over(self, letter, request)
    cdef bytes _lent(self, values)
    cdef _post(self, out, rank)
    cdef _letter(self, request)
