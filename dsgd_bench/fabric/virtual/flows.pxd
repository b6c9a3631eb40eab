cimport cython


cdef class Link:
    cdef public double rate, crowded, looked_at, carried, room
    cdef public object changing
    cdef public dict flows
    cdef Py_ssize_t messages, waiting

    cpdef double capacity(self, messages)


cdef class Flow:
    cdef public dict links
    cdef public Flow then
    cdef public double size, left, since, rate, ended
    cdef public long long number, shared


cdef class Passage:
    cdef tuple flows
    cdef object wait
    cdef double after, least


cdef class Flows:
    cdef list _events
    cdef long long _number, _sharings
    cdef Py_ssize_t _busy

    cpdef Flow start(self, links, double size, double at)
    cpdef list advance(self, double now)
    cdef _expect(self, double time, due)

    @cython.locals(link=Link, count=Py_ssize_t)
    cdef bint _started_or_over(self, Flow flow, double now)

    @cython.locals(link=Link)
    cdef _share(self, changed, double now)

    @cython.locals(link=Link, flow=Flow, part=double)
    cdef _fill(self, list parts, double now)

    @cython.locals(link=Link, count=Py_ssize_t)
    cdef _give(self, Flow flow, double rate, double now)


@cython.locals(flow=Flow, found=dict, left=Py_ssize_t)
cdef list _connected(links, Py_ssize_t busy)
