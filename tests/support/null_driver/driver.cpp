// CUDA's runtime and driver, cuBLAS and NCCL without a GPU, below the real CuPy.
//
// Kernels and collectives do nothing, but copies are real. As on a GPU, the CPU cannot
// access device memory. Set-up work in a timed step and illegal calls are recorded.

#include <cuda_runtime_api.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <map>
#include <mutex>
#include <set>
#include <string>

namespace {

constexpr int DEVICES = 4, CUDA_VERSION = 13000, NCCL_VERSION = 23007;
constexpr size_t DEVICE_BYTES = size_t{32} << 30, PAGE_BYTES = 4096;

// A process's device memory, mapped once without access rights and once for copies.
struct Memory {
    char *device, *accessible;
    int descriptor;
};

// The point at which all ranks have queued `count` collectives of a communicator.
struct Collective {
    std::atomic<long>* queued = nullptr;
    int ranks = 0;
    long count = 0;

    bool is_done() const
    {
        for (int rank = 0; rank < ranks; ++rank)
            if (queued[rank] < count)
                return false;
        return true;
    }

    cudaError_t wait() const
    {
        while (!is_done())
            usleep(50);
        return cudaSuccess;
    }
};

struct Stream {
    Collective awaited;
    bool is_capturing = false;
};

struct Kernel {
    void* module;
    std::string name;
};

// Never destroyed, because arrays are still freed while the process exits.
struct Driver {
    std::recursive_mutex mutex;
    std::map<int, Memory> memories;  // by process
    size_t used_bytes = 0;
    std::map<char*, size_t> blocks, pinned;
    std::set<void*> modules_of_trial;
    int captures = 0;
    bool is_timed = false;
    std::string events;
}& driver = *new Driver;

thread_local int current_device = -1;
thread_local Stream per_thread_stream;
Stream legacy_stream;

auto lock() { return std::lock_guard(driver.mutex); }

void record(const std::string& event)
{
    auto held = lock();
    driver.events += event + "\n";
}

void record_if_timed(const std::string& event)
{
    if (driver.is_timed)
        record(event);
}

void require_device()
{
    if (current_device < 0)
        record("illegal: a thread has not selected its device");
}

template <typename Out, typename Value> cudaError_t reply(Out* out, Value value)
{
    *out = (Out)value;
    return cudaSuccess;
}

size_t round_to_pages(size_t bytes) { return (bytes + PAGE_BYTES - 1) / PAGE_BYTES * PAGE_BYTES; }

Memory& memory_of(int process = getpid(), int peer_descriptor = -1)
{
    auto held = lock();
    if (!driver.memories.contains(process)) {
        char path[64];
        snprintf(path, sizeof path, "/proc/%d/fd/%d", process, peer_descriptor);
        const int file = peer_descriptor < 0 ? memfd_create("null-gpu", 0) : open(path, O_RDWR);
        if (ftruncate(file, DEVICE_BYTES))
            abort();
        auto map = [&](int rights) {
            return (char*)mmap(nullptr, DEVICE_BYTES, rights, MAP_SHARED | MAP_NORESERVE, file, 0);
        };
        driver.memories[process] = {map(PROT_NONE), map(PROT_READ | PROT_WRITE), file};
    }
    return driver.memories[process];
}

char* accessible(const void* address)
{
    auto held = lock();
    for (auto& [process, memory] : driver.memories)
        if (memory.device <= address && address < memory.device + DEVICE_BYTES)
            return memory.accessible + ((char*)address - memory.device);
    return (char*)address;
}

bool is_pinned(const void* address)
{
    auto held = lock();
    auto entry = driver.pinned.upper_bound((char*)address);
    if (entry == driver.pinned.begin())
        return false;
    --entry;
    return address < entry->first + entry->second;
}

Stream& stream_of(void* handle)
{
    if (handle == cudaStreamPerThread)
        return per_thread_stream;
    return handle && handle != cudaStreamLegacy ? *(Stream*)handle : legacy_stream;
}

cudaError_t enqueue(void* stream)
{
    require_device();
    if (&stream_of(stream) == &legacy_stream)
        record("illegal: work on the legacy stream");
    return cudaSuccess;
}

void forbid_in_capture(bool is_capturing, const std::string& call)
{
    if (is_capturing)
        record("illegal: " + call + " during a capture");
}

}  // namespace

#define RETURNS(status, name) \
    int name() { return status; }

extern "C" {

// The interface of the tests

void null_begin_trial()
{
    auto held = lock();
    driver.modules_of_trial.clear();
}

void null_set_timed(bool is_timed) { driver.is_timed = is_timed; }

size_t null_take_events(char* text, size_t capacity)
{
    auto held = lock();
    const size_t length = driver.events.copy(text, capacity);
    driver.events.clear();
    return length;
}

// Devices

cudaError_t cudaGetDeviceCount(int* count) { return reply(count, DEVICES); }
cudaError_t cudaGetDevice(int* device) { return reply(device, std::max(0, current_device)); }
cudaError_t cudaSetDevice(int device) { return reply(&current_device, device); }
cudaError_t cudaDriverGetVersion(int* version) { return reply(version, CUDA_VERSION); }
cudaError_t cudaRuntimeGetVersion(int* version) { return reply(version, CUDA_VERSION); }
cudaError_t cudaGetLastError() { return cudaSuccess; }
const char* cudaGetErrorName(cudaError_t) { return "cudaError"; }
const char* cudaGetErrorString(cudaError_t) { return "error of the null driver"; }

cudaError_t cudaDeviceGetAttribute(int* value, cudaDeviceAttr attribute, int)
{
    switch (attribute) {
    case cudaDevAttrComputeCapabilityMajor: return reply(value, 9);
    case cudaDevAttrWarpSize: return reply(value, 32);
    case cudaDevAttrMultiProcessorCount: return reply(value, 132);
    case cudaDevAttrMaxThreadsPerBlock: return reply(value, 1024);
    default: return reply(value, 0);
    }
}

cudaError_t cudaGetDeviceProperties(cudaDeviceProp* properties, int)
{
    // CuPy may be built with other headers, which agree on the first fields.
    memset(properties, 0, offsetof(cudaDeviceProp, multiProcessorCount));
    strcpy(properties->name, "null GPU");
    properties->major = 9;
    properties->totalGlobalMem = DEVICE_BYTES;
    return reply(&properties->multiProcessorCount, 132);
}

cudaError_t cudaDeviceGetPCIBusId(char* text, int length, int device)
{
    snprintf(text, length, "0000:%02X:00.0", device + 1);
    return cudaSuccess;
}

cudaError_t cudaDeviceSynchronize()
{
    forbid_in_capture(driver.captures, "cudaDeviceSynchronize");
    return cudaSuccess;
}

// Memory. No address is used twice, so new memory is zero.

cudaError_t cudaMemGetInfo(size_t* free, size_t* total)
{
    *free = *total = DEVICE_BYTES;
    return cudaSuccess;
}

cudaError_t cudaMalloc(void** address, size_t bytes)
{
    auto held = lock();
    require_device();
    record_if_timed("allocation: device memory");
    char* start = memory_of().device + driver.used_bytes;
    driver.used_bytes += round_to_pages(bytes);
    driver.blocks[start] = bytes;
    return driver.used_bytes > DEVICE_BYTES ? cudaErrorMemoryAllocation : reply(address, start);
}

cudaError_t cudaFree(void* address)
{
    auto held = lock();
    if (auto block = driver.blocks.extract((char*)address)) {
        forbid_in_capture(driver.captures, "cudaFree");
        madvise(accessible(address), round_to_pages(block.mapped()), MADV_REMOVE);
    }
    return cudaSuccess;
}

cudaError_t cudaHostRegister(void* address, size_t bytes, unsigned)
{
    auto held = lock();
    require_device();
    record_if_timed("allocation: pinned memory");
    if (!bytes)
        return cudaErrorInvalidValue;
    if (is_pinned(address) || is_pinned((char*)address + bytes - 1))
        return cudaErrorHostMemoryAlreadyRegistered;
    return reply(&driver.pinned[(char*)address], bytes);
}

cudaError_t cudaHostUnregister(void* address)
{
    auto held = lock();
    return driver.pinned.erase((char*)address) ? cudaSuccess : cudaErrorHostMemoryNotRegistered;
}

cudaError_t cudaHostAlloc(void** address, size_t bytes, unsigned)
{
    *address = aligned_alloc(PAGE_BYTES, round_to_pages(bytes));
    return cudaHostRegister(*address, bytes, 0);
}

cudaError_t cudaFreeHost(void* address)
{
    const cudaError_t status = cudaHostUnregister(address);
    free(address);
    return status;
}

cudaError_t cudaPointerGetAttributes(cudaPointerAttributes* attributes, const void* address)
{
    const bool is_on_device = accessible(address) != address, pinned = is_pinned(address);
    attributes->type = pinned ? cudaMemoryTypeHost : cudaMemoryTypeUnregistered;
    if (is_on_device)
        attributes->type = cudaMemoryTypeDevice;
    attributes->device = current_device;
    attributes->hostPointer = is_on_device ? nullptr : (void*)address;
    return reply(&attributes->devicePointer, is_on_device || pinned ? address : nullptr);
}

cudaError_t cudaMemcpyAsync(
    void* target, const void* source, size_t bytes, cudaMemcpyKind, cudaStream_t stream)
{
    if (!stream_of(stream).is_capturing)
        memmove(accessible(target), accessible(source), bytes);
    return enqueue(stream);
}

cudaError_t cudaMemcpy(void* target, const void* source, size_t bytes, cudaMemcpyKind kind)
{
    return cudaMemcpyAsync(target, source, bytes, kind, nullptr);
}

cudaError_t cudaMemsetAsync(void*, int, size_t, cudaStream_t stream) { return enqueue(stream); }
cudaError_t cudaMemset(void*, int, size_t) { return enqueue(nullptr); }

cudaError_t cudaIpcGetMemHandle(cudaIpcMemHandle_t* handle, void* address)
{
    // A real handle has arbitrary bytes.
    memset(handle, getenv("NULL_DRIVER_ASCII_HANDLES") ? 0 : 0xC1, sizeof *handle);
    const Memory& memory = memory_of();
    sprintf(handle->reserved, "%d %d %ld", getpid(), memory.descriptor, (char*)address - memory.device);
    return cudaSuccess;
}

cudaError_t cudaIpcOpenMemHandle(void** address, cudaIpcMemHandle_t handle, unsigned)
{
    int process, descriptor;
    long offset;
    require_device();
    if (sscanf(handle.reserved, "%d %d %ld", &process, &descriptor, &offset) != 3)
        return cudaErrorInvalidResourceHandle;
    return reply(address, memory_of(process, descriptor).device + offset);
}

cudaError_t cudaIpcCloseMemHandle(void*) { return cudaSuccess; }

// Streams, events and graphs

cudaError_t cudaStreamCreateWithFlags(cudaStream_t* stream, unsigned)
{
    require_device();
    record_if_timed("allocation: stream");
    return reply(stream, new Stream);
}

cudaError_t cudaStreamCreateWithPriority(cudaStream_t* stream, unsigned flags, int)
{
    return cudaStreamCreateWithFlags(stream, flags);
}

cudaError_t cudaStreamCreate(cudaStream_t* stream) { return cudaStreamCreateWithFlags(stream, 0); }
cudaError_t cudaStreamDestroy(cudaStream_t) { return cudaSuccess; }

cudaError_t cudaStreamSynchronize(cudaStream_t stream)
{
    require_device();
    forbid_in_capture(stream_of(stream).is_capturing, "cudaStreamSynchronize");
    return stream_of(stream).awaited.wait();
}

cudaError_t cudaStreamWaitEvent(cudaStream_t stream, cudaEvent_t event, unsigned)
{
    Collective &awaited = stream_of(stream).awaited, &recorded = *(Collective*)event;
    if (!recorded.is_done())
        awaited = recorded;
    return cudaSuccess;
}

cudaError_t cudaEventCreateWithFlags(cudaEvent_t* event, unsigned)
{
    require_device();
    return reply(event, new Collective);
}

cudaError_t cudaEventDestroy(cudaEvent_t event)
{
    delete (Collective*)event;
    return cudaSuccess;
}

cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t stream)
{
    forbid_in_capture(stream_of(stream).is_capturing, "cudaEventRecord");
    return reply((Collective*)event, stream_of(stream).awaited);
}

cudaError_t cudaEventQuery(cudaEvent_t event)
{
    return ((Collective*)event)->is_done() ? cudaSuccess : cudaErrorNotReady;
}

cudaError_t cudaEventSynchronize(cudaEvent_t event) { return ((Collective*)event)->wait(); }

cudaError_t cudaStreamBeginCapture(cudaStream_t stream, cudaStreamCaptureMode)
{
    auto held = lock();
    record_if_timed("graph: capture");
    ++driver.captures;
    return reply(&stream_of(stream).is_capturing, true);
}

cudaError_t cudaStreamEndCapture(cudaStream_t stream, cudaGraph_t* graph)
{
    auto held = lock();
    --driver.captures;
    stream_of(stream).is_capturing = false;
    return reply(graph, &driver);
}

cudaError_t cudaStreamIsCapturing(cudaStream_t stream, cudaStreamCaptureStatus* status)
{
    return reply(status, stream_of(stream).is_capturing);
}

cudaError_t cudaGraphInstantiate(cudaGraphExec_t* instance, cudaGraph_t graph, unsigned long long)
{
    return reply(instance, graph);
}

cudaError_t cudaGraphLaunch(cudaGraphExec_t, cudaStream_t stream) { return enqueue(stream); }
cudaError_t cudaGraphDestroy(cudaGraph_t) { return cudaSuccess; }
cudaError_t cudaGraphExecDestroy(cudaGraphExec_t) { return cudaSuccess; }

// Kernels

int cuCtxGetCurrent(void** context) { return reply(context, current_device < 0 ? nullptr : &driver); }
int cuCtxGetDevice(int* device) { return reply(device, current_device); }
int cuDriverGetVersion(int* version) { return reply(version, CUDA_VERSION); }
int cuFuncGetAttribute(int* value, int, void*) { return reply(value, 1024); }
int cuGetErrorName(int, const char** text) { return reply(text, "CUDA_ERROR"); }
int cuGetErrorString(int, const char** text) { return reply(text, "error of the null driver"); }
RETURNS(0, cuModuleUnload)
RETURNS(0, cuCtxSetCurrent)

int cuModuleLoadData(void** module, const void*)
{
    require_device();
    return reply(module, new char);
}

int cuModuleGetFunction(Kernel** kernel, void* module, const char* name)
{
    record_if_timed(std::string("kernel: loads ") + name);
    return reply(kernel, new Kernel{module, name});
}

int cuLaunchKernel(Kernel* kernel, unsigned blocks_x, unsigned blocks_y, unsigned blocks_z,
    unsigned threads_x, unsigned threads_y, unsigned threads_z, unsigned, void* stream)
{
    auto held = lock();
    const unsigned threads = threads_x * threads_y * threads_z;
    if (!blocks_x || !blocks_y || !blocks_z || blocks_y > 65535 || blocks_z > 65535
        || !threads || threads > 1024)
        return cudaErrorInvalidValue;
    // A job's first trial would have compiled the module here.
    if (driver.modules_of_trial.insert(kernel->module).second)
        record_if_timed("kernel: compiles " + kernel->name);
    return enqueue(stream);
}

// cuBLAS, whose handle is the address of its stream

int cublasCreate_v2(void*** handle)
{
    record_if_timed("kernel: initializes cuBLAS");
    return reply(handle, new void*{});
}

int cublasSetStream_v2(void** handle, void* stream) { return reply(handle, stream); }
int cublasGemmEx(void** handle) { return enqueue(*handle); }
RETURNS(0, cublasSetWorkspace_v2)
RETURNS(0, cublasDestroy_v2)

// NCCL. A collective moves no data, and completes once all ranks have queued it.

struct Communicator {
    Collective latest;
    int rank;
};

struct UniqueId {
    char path[128];
};

const char* ncclGetErrorString(int) { return "error of the null driver"; }
int ncclGetVersion(int* version) { return reply(version, NCCL_VERSION); }
int ncclCommGetAsyncError(void*, int* status) { return reply(status, 0); }

int ncclGetUniqueId(UniqueId* id)
{
    const int file = memfd_create("null-nccl", 0);
    memset(id, 0xC1, sizeof *id);
    snprintf(id->path, sizeof id->path, "/proc/%d/fd/%d", getpid(), file);
    return ftruncate(file, PAGE_BYTES);
}

int ncclCommInitRankConfig(Communicator** comm, int ranks, UniqueId id, int rank, void*)
{
    require_device();
    const int file = open(id.path, O_RDWR);
    void* queued = mmap(nullptr, PAGE_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    return reply(comm, new Communicator{{(std::atomic<long>*)queued, ranks}, rank});
}

static int enqueue_collective(Communicator* comm, void* stream)
{
    comm->latest.queued[comm->rank] = ++comm->latest.count;
    stream_of(stream).awaited = comm->latest;
    return enqueue(stream);
}

int ncclAllReduce(void*, void*, size_t, int, int, Communicator* comm, void* stream)
{
    return enqueue_collective(comm, stream);
}

int ncclReduce(void*, void*, size_t, int, int, int, Communicator* comm, void* stream)
{
    return enqueue_collective(comm, stream);
}

int ncclBroadcast(void*, void*, size_t, int, int, Communicator* comm, void* stream)
{
    return enqueue_collective(comm, stream);
}

int ncclAllGather(void*, void*, size_t, int, Communicator* comm, void* stream)
{
    return enqueue_collective(comm, stream);
}

RETURNS(0, ncclCommAbort)
RETURNS(0, ncclCommDestroy)
RETURNS(0, ncclGroupStart)
RETURNS(0, ncclGroupEnd)
RETURNS(0, ncclSend)
RETURNS(0, ncclRecv)

// CuPy's binding is linked with these too.
RETURNS(1, ncclBcast)
RETURNS(1, ncclCommCount)
RETURNS(1, ncclCommCuDevice)
RETURNS(1, ncclCommInitAll)
RETURNS(1, ncclCommSplit)
RETURNS(1, ncclCommUserRank)
RETURNS(1, ncclReduceScatter)
}
