cimport cython


cdef class Port:
    cdef public double per_byte
    cdef object _changing
    cdef list _busy

    @cython.locals(start=double, begin=double, over=double, place=Py_ssize_t)
    cpdef tuple carry(self, double now, double ready, double size)
    cdef double _end(self, double start, double took)
    cdef _insert(self, Py_ssize_t place, double start, double end)
