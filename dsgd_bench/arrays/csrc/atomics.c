/* Atomic operations on 64-bit control words in memory that processes share.
 *
 * Every operation is sequentially consistent. The first two arguments are a contiguous,
 * aligned int64 buffer and an index into it.
 */
#include "atomics.h"

#include <errno.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>
#include <time.h>

/* A futex has 32 bits. On a little-endian CPU, they are the lower half of a word. */
#if defined(__linux__) && defined(__LP64__) && __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__
#include <sys/syscall.h>
#include <unistd.h>
#define HAS_FUTEX
enum { FUTEX_WAIT, FUTEX_WAKE }; /* <linux/futex.h> would need the kernel's headers */
#endif

typedef _Atomic long long Word;

/* Only lock-free atomics work between processes. */
_Static_assert(ATOMIC_LLONG_LOCK_FREE == 2 && sizeof(Word) == 8, "no 64-bit atomics");

static bool check_arity(Py_ssize_t given, Py_ssize_t arity) {
    if (given != arity)
        PyErr_Format(PyExc_TypeError, "expected %zd arguments, got %zd", arity, given);
    return given == arity;
}

static bool read_integer(PyObject *object, long long *value) {
    *value = PyLong_AsLongLong(object);
    return *value != -1 || !PyErr_Occurred();
}

/* Acquire an int64 buffer. If this succeeds, the caller must release `view`. */
static bool acquire_int64(PyObject *object, int flags, Py_buffer *view) {
    if (PyObject_GetBuffer(object, view, flags | PyBUF_C_CONTIGUOUS | PyBUF_FORMAT) < 0)
        return false;
    const bool integers = !strcmp(view->format, "l") || !strcmp(view->format, "q");
    if (integers && view->itemsize == sizeof(Word) &&
        (uintptr_t)view->buf % sizeof(Word) == 0)
        return true;
    PyBuffer_Release(view);
    PyErr_SetString(PyExc_TypeError, "control words must be aligned int64 values");
    return false;
}

/* Return the first of the `count` words that the arguments (words, index) select, or
 * NULL with an exception. If this succeeds, the caller must release `view`. */
static Word *acquire_words(PyObject *const *args, Py_ssize_t count, Py_buffer *view) {
    long long index;
    if (!read_integer(args[1], &index) || !acquire_int64(args[0], PyBUF_WRITABLE, view))
        return NULL;
    if (index >= 0 && index <= view->len / view->itemsize - count)
        return (Word *)view->buf + index;
    PyBuffer_Release(view);
    PyErr_SetString(PyExc_IndexError, "control word index out of range");
    return NULL;
}

/* atomic_compare_and_swap(words, index, old, new) -> previous value */
static PyObject *compare_and_swap(PyObject *Py_UNUSED(module), PyObject *const *args,
                                  Py_ssize_t count) {
    Py_buffer view;
    long long previous, desired;
    if (!check_arity(count, 4) || !read_integer(args[2], &previous) ||
        !read_integer(args[3], &desired))
        return NULL;
    Word *word = acquire_words(args, 1, &view);
    if (!word) return NULL;
    atomic_compare_exchange_strong(word, &previous, desired);
    PyBuffer_Release(&view);
    return PyLong_FromLongLong(previous);
}

/* atomic_add(words, index, value) -> previous value */
static PyObject *add(PyObject *Py_UNUSED(module), PyObject *const *args,
                     Py_ssize_t count) {
    Py_buffer view;
    long long value;
    if (!check_arity(count, 3) || !read_integer(args[2], &value)) return NULL;
    Word *word = acquire_words(args, 1, &view);
    if (!word) return NULL;
    const long long previous = atomic_fetch_add(word, value);
    PyBuffer_Release(&view);
    return PyLong_FromLongLong(previous);
}

/* Copy words after all earlier accesses, including plain ones. The GIL is released, so
 * that a thread that polls does not keep the other threads of its rank from running. */
static void load_words(Word *words, long long *out, Py_ssize_t count) {
    Py_BEGIN_ALLOW_THREADS
    atomic_thread_fence(memory_order_seq_cst);
    for (Py_ssize_t k = 0; k < count; k++) out[k] = atomic_load(words + k);
    Py_END_ALLOW_THREADS
}

/* atomic_read(words, index) -> value */
static PyObject *read_word(PyObject *Py_UNUSED(module), PyObject *const *args,
                           Py_ssize_t count) {
    Py_buffer view;
    long long value;
    Word *word = check_arity(count, 2) ? acquire_words(args, 1, &view) : NULL;
    if (!word) return NULL;
    load_words(word, &value, 1);
    PyBuffer_Release(&view);
    return PyLong_FromLongLong(value);
}

/* atomic_fetch(words, index, out): fill `out` with the words from `index` on. */
static PyObject *fetch(PyObject *Py_UNUSED(module), PyObject *const *args,
                       Py_ssize_t count) {
    Py_buffer view, out;
    if (!check_arity(count, 3) || !acquire_int64(args[2], PyBUF_WRITABLE, &out))
        return NULL;
    const Py_ssize_t length = out.len / out.itemsize;
    Word *words = acquire_words(args, length, &view);
    if (words) {
        load_words(words, out.buf, length);
        PyBuffer_Release(&view);
    }
    PyBuffer_Release(&out);
    return words ? Py_NewRef(Py_None) : NULL;
}

static long long now_nanoseconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* atomic_await(words, index, minimum, nanoseconds) -> whether the word has reached
 * `minimum`. Busy-waits for at most the given time, without the GIL. */
static PyObject *await_word(PyObject *Py_UNUSED(module), PyObject *const *args,
                            Py_ssize_t count) {
    Py_buffer view;
    long long minimum, timeout;
    if (!check_arity(count, 4) || !read_integer(args[2], &minimum) ||
        !read_integer(args[3], &timeout))
        return NULL;
    Word *word = acquire_words(args, 1, &view);
    if (!word) return NULL;
    bool reached = atomic_load(word) >= minimum;
    if (!reached) {
        Py_BEGIN_ALLOW_THREADS
        const long long started = now_nanoseconds();
        while (!reached && now_nanoseconds() - started < timeout)
            reached = atomic_load(word) >= minimum;
        Py_END_ALLOW_THREADS
    }
    PyBuffer_Release(&view);
    return PyBool_FromLong(reached);
}

/* Sleep while the word equals `seen`; return false if the system cannot do that. */
static bool sleep_while_equal(Word *word, long long seen, long long nanoseconds) {
#ifdef HAS_FUTEX
    const struct timespec limit = {nanoseconds / 1000000000, nanoseconds % 1000000000};
    return syscall(SYS_futex, word, FUTEX_WAIT, (uint32_t)seen, &limit, NULL, 0) == 0 ||
           errno == EAGAIN || errno == EINTR || errno == ETIMEDOUT;
#else
    (void)word, (void)seen, (void)nanoseconds;
    return false;
#endif
}

/* atomic_sleep(words, index, minimum, nanoseconds) -> whether the word has reached
 * `minimum`, or None if the system cannot sleep on it. Sleeps without the GIL until
 * `atomic_wake` or a signal, for at most the given time. */
static PyObject *sleep_on_word(PyObject *Py_UNUSED(module), PyObject *const *args,
                               Py_ssize_t count) {
    Py_buffer view;
    long long minimum, timeout;
    if (!check_arity(count, 4) || !read_integer(args[2], &minimum) ||
        !read_integer(args[3], &timeout))
        return NULL;
    Word *word = acquire_words(args, 1, &view);
    if (!word) return NULL;
    const long long seen = atomic_load(word);
    bool can_sleep = true;
    if (seen < minimum) {
        Py_BEGIN_ALLOW_THREADS
        can_sleep = sleep_while_equal(word, seen, timeout);
        Py_END_ALLOW_THREADS
    }
    const bool reached = atomic_load(word) >= minimum;
    PyBuffer_Release(&view);
    return can_sleep ? PyBool_FromLong(reached) : Py_NewRef(Py_None);
}

/* atomic_wake(words, index): end every `atomic_sleep` on the word. */
static PyObject *wake(PyObject *Py_UNUSED(module), PyObject *const *args,
                      Py_ssize_t count) {
    Py_buffer view;
    Word *word = check_arity(count, 2) ? acquire_words(args, 1, &view) : NULL;
    if (!word) return NULL;
#ifdef HAS_FUTEX
    syscall(SYS_futex, word, FUTEX_WAKE, INT_MAX, NULL, NULL, 0);
#endif
    PyBuffer_Release(&view);
    return Py_NewRef(Py_None);
}

#define FASTCALL(name, function) \
    {name, (PyCFunction)(void (*)(void))function, METH_FASTCALL, NULL}

PyMethodDef atomic_methods[] = {
    FASTCALL("atomic_compare_and_swap", compare_and_swap),
    FASTCALL("atomic_add", add),
    FASTCALL("atomic_read", read_word),
    FASTCALL("atomic_fetch", fetch),
    FASTCALL("atomic_await", await_word),
    FASTCALL("atomic_sleep", sleep_on_word),
    FASTCALL("atomic_wake", wake),
    {0},
};
