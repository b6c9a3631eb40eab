cdef class Schedule:
    cdef public object size, network
    cdef public bint strict, broken
    cdef public double time
    cdef public long long events
    cdef public list zeros, in_calls
    cdef public dict stalled, resting, meetings, boxes
    cdef object _outside, _random, _hub, _new
    cdef bint _answers_by_itself
    cdef list _numbers, _events, _ranks
    cdef long long _number
    cdef double _spin_limit, _spins_from, _alive_at, _longest_sleep
    cdef dict _parked
    cdef set _left

    cdef _next(self)
    cdef _start(self, due)
    cdef list _draw_more(self)
    cpdef give_way(self)
    cpdef alive(self)
    cpdef draw(self)
    cpdef expect(self, double time, glet)
    cpdef sleep(self, double seconds)
    cpdef sleep_until(self, double time)
    cpdef park(self, reason, among=*)
    cpdef wake(self, glet, double late=*)
    cpdef changed(self, window, rank, index)
    cpdef in_call(self, rank)


cdef class Mutex:
    cdef Schedule _world
    cdef bint _held
    cdef list _waiting
