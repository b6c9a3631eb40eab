// Host emulation of the CUDA C++ features that the kernels use.
//
// Blocks run sequentially, and each thread of a block is a fiber. A barrier that some
// threads do not reach is reported as an error, where a GPU would hang or continue. Between
// barriers, threads run in ascending or descending order, which exposes data races.
//
// With __HIP__, warps have 64 threads and only HIP's shuffle exists; otherwise 32 and CUDA's.

#include <setjmp.h>
#include <ucontext.h>

#include <cmath>
#include <cstring>
#include <functional>
#include <limits>
#include <stdexcept>
#include <tuple>
#include <utility>
#include <vector>

#define __global__ static
#define __device__ inline
#define __shared__ static

struct Dimensions {
    unsigned x = 1, y = 1, z = 1;
};
static Dimensions gridDim, blockDim, blockIdx, threadIdx;

struct alignas(16) uint4 {
    unsigned x, y, z, w;
};

using std::exp;
using std::fabs;
using std::log;
using std::sqrt;

template <typename To, typename From> To bit_cast(From x)
{
    static_assert(sizeof(To) == sizeof(From));
    To y;
    std::memcpy(&y, &x, sizeof y);
    return y;
}

inline unsigned __float_as_uint(float x) { return bit_cast<unsigned>(x); }
inline float __uint_as_float(unsigned x) { return bit_cast<float>(x); }
inline long long __double_as_longlong(double x) { return bit_cast<long long>(x); }

template <typename T> T atomicAdd(T* address, T value)
{
    const T old = *address;
    *address += value;
    return old;
}
// Other processes may add to the same address, through emulated CUDA IPC.
template <typename T> T atomicAdd_system(T* address, T value)
{
    T old = *address, sum;
    do
        sum = old + value;
    while (!__atomic_compare_exchange(address, &old, &sum, false, __ATOMIC_SEQ_CST,
                                      __ATOMIC_SEQ_CST));
    return old;
}

// --- fibers

enum class State { ready, at_warp, at_block, done };

// One CUDA thread, reused for every launch. It switches with _setjmp and _longjmp, because
// swapcontext makes a system call at every switch, which would dominate the run time.
struct Fiber {
    ucontext_t start;
    jmp_buf resume_point;
    bool started = false;
    State state;
    unsigned number;
    std::vector<char> stack = std::vector<char>(1 << 16);
    double shuffle_values[2];  // double buffer, read by the other lanes of the warp
    unsigned shuffles;
};

static std::vector<Fiber> fibers(1024);
static Fiber* running;
static jmp_buf scheduler;
static std::function<void()> body;

static void wait(State state)
{
    running->state = state;
    if (!_setjmp(running->resume_point))
        _longjmp(scheduler, 1);
}

inline void __syncthreads() { wait(State::at_block); }

// Return the value of another lane, or NaN if that lane does not take part.
template <typename T> T shuffle(T value, unsigned source)
{
    const unsigned slot = running->shuffles++ % 2;
    running->shuffle_values[slot] = value;
    wait(State::at_warp);  // all lanes read this slot before any lane reuses it
    if (source >= blockDim.x || fibers[source].shuffles < running->shuffles)
        return std::numeric_limits<T>::quiet_NaN();
    return static_cast<T>(fibers[source].shuffle_values[slot]);
}

#ifdef __HIP__
constexpr unsigned warp_threads = 64;

// A lane whose partner is beyond its segment of `width` lanes gets its own value.
template <typename T> T __shfl_xor(T value, int distance, int width = warp_threads)
{
    const unsigned lane = running->number, source = lane ^ distance;
    return shuffle(value, source < (lane / width + 1) * width ? source : lane);
}
#else
constexpr unsigned warp_threads = 32;

template <typename T> T __shfl_xor_sync(unsigned, T value, int distance)
{
    return shuffle(value, running->number ^ distance);
}
#endif

static void run_fiber()
{
    for (;;) {
        body();
        wait(State::done);
    }
}

static void start_fiber(Fiber& fiber)
{
    getcontext(&fiber.start);
    fiber.start.uc_stack.ss_sp = fiber.stack.data();
    fiber.start.uc_stack.ss_size = fiber.stack.size();
    makecontext(&fiber.start, run_fiber, 0);
    fiber.started = true;
    setcontext(&fiber.start);
}

static void resume(Fiber& fiber)
{
    running = &fiber;
    threadIdx.x = fiber.number;
    if (_setjmp(scheduler))
        return;
    if (fiber.started)
        _longjmp(fiber.resume_point, 1);
    start_fiber(fiber);
}

// Release fibers [first, last) if all unfinished ones are waiting at `barrier`.
static void release(unsigned first, unsigned last, State barrier)
{
    for (unsigned k = first; k < last; ++k)
        if (fibers[k].state != barrier && fibers[k].state != State::done)
            return;
    for (unsigned k = first; k < last; ++k)
        if (fibers[k].state == barrier)
            fibers[k].state = State::ready;
}

// Release the lanes of a warp that wait in a shuffle. CUDA waits for all of its lanes. A
// wavefront runs in lockstep, with the lanes on another path masked off.
static void release_warp(unsigned first, unsigned last)
{
#ifdef __HIP__
    for (unsigned k = first; k < last; ++k)
        if (fibers[k].state == State::at_warp)
            fibers[k].state = State::ready;
#else
    release(first, last, State::at_warp);
#endif
}

static void run_block(bool ascending)
{
    const unsigned threads = blockDim.x;
    for (unsigned k = 0; k < threads; ++k) {
        Fiber& fiber = fibers[k];
        fiber.state = State::ready;
        fiber.number = k;
        fiber.shuffles = 0;
    }
    for (bool progress = true; progress;) {
        progress = false;
        for (unsigned k = 0; k < threads; ++k) {
            Fiber& fiber = fibers[ascending ? k : threads - 1 - k];
            if (fiber.state == State::ready) {
                resume(fiber);
                progress = true;
            }
        }
        for (unsigned k = 0; k < threads; k += warp_threads)
            release_warp(k, k + warp_threads < threads ? k + warp_threads : threads);
        release(0, threads, State::at_block);
    }
    for (unsigned k = 0; k < threads; ++k)
        if (fibers[k].state != State::done) {
            for (Fiber& fiber : fibers)
                fiber.started = false;  // abandon the waiting fibers
            throw std::runtime_error("not all threads reach the same barrier");
        }
}

template <typename... P, std::size_t... K>
void call(void (*kernel)(P...), void** arguments, std::index_sequence<K...>)
{
    kernel(*static_cast<std::decay_t<P>*>(arguments[K])...);
}

// Run a kernel; return an error message, or nullptr on success.
template <typename... P>
const char* launch(void (*kernel)(P...), const unsigned* grid, unsigned threads,
                   bool ascending, void** arguments)
{
    gridDim = {grid[0], grid[1], 1};
    blockDim = {threads, 1, 1};
    body = [=] { call(kernel, arguments, std::index_sequence_for<P...>{}); };
    try {
        for (blockIdx.y = 0; blockIdx.y < gridDim.y; ++blockIdx.y)
            for (blockIdx.x = 0; blockIdx.x < gridDim.x; ++blockIdx.x)
                run_block(ascending);
    } catch (const std::exception& error) {
        static std::string message;
        message = error.what();
        return message.c_str();
    }
    return nullptr;
}
