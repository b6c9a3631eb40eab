// A stand-in for CUDA's driver library, with the table of registered host memory.
//
// The emulated runtime registers memory here, as CUDA's runtime does with its driver. Under
// the name libcuda.so.1 it also serves UCX's CUDA module, so that both share one table.
// UCX sees one GPU without any memory of its own: the emulated GPUs' arrays are host memory.

#include <cstdint>
#include <cstring>
#include <iterator>
#include <map>
#include <mutex>

namespace {

enum Status {
    SUCCESS = 0,
    INVALID_VALUE = 1,
    ALREADY_REGISTERED = 712,
    NOT_REGISTERED = 713,
    NOT_SUPPORTED = 801,
};
constexpr int MEMORY_TYPE_ATTRIBUTE = 2, HOST_MEMORY = 1;

// Never destroyed, because MPI_Finalize unregisters memory while the process exits.
struct Registrations {
    std::mutex mutex;
    std::map<uintptr_t, uintptr_t> ends;  // by the start of the range

    bool overlap(uintptr_t start, uintptr_t end) const
    {
        auto next = ends.lower_bound(end);
        return next != ends.begin() && std::prev(next)->second > start;
    }
}& registrations = *new Registrations;

thread_local void* current_context = nullptr;

bool is_registered(uintptr_t address)
{
    std::lock_guard held(registrations.mutex);
    return registrations.overlap(address, address + 1);
}

template <typename T> Status reply(T* result, T value)
{
    *result = value;
    return SUCCESS;
}

}  // namespace

extern "C" {

Status cuMemHostRegister_v2(uintptr_t start, size_t bytes, unsigned)
{
    if (!start || !bytes)
        return INVALID_VALUE;
    std::lock_guard held(registrations.mutex);
    if (registrations.overlap(start, start + bytes))
        return ALREADY_REGISTERED;
    registrations.ends[start] = start + bytes;
    return SUCCESS;
}

Status cuMemHostUnregister(uintptr_t start)
{
    std::lock_guard held(registrations.mutex);
    return registrations.ends.erase(start) ? SUCCESS : NOT_REGISTERED;
}

Status cuPointerGetAttribute(int* value, int attribute, uintptr_t address)
{
    const bool is_known = attribute == MEMORY_TYPE_ATTRIBUTE && is_registered(address);
    return is_known ? reply(value, HOST_MEMORY) : INVALID_VALUE;
}

Status cuPointerGetAttributes(unsigned count, int* attributes, int** values, uintptr_t address)
{
    for (unsigned k = 0; k < count; ++k)
        if (cuPointerGetAttribute(values[k], attributes[k], address) != SUCCESS)
            *values[k] = 0;
    return SUCCESS;
}

// UCX registers memory only on a thread that has a context.
Status cuDevicePrimaryCtxRetain(void** context, int) { return reply<void*>(context, &registrations); }
Status cuCtxSetCurrent(void* context) { return reply(&current_context, context); }
Status cuCtxGetCurrent(void** context) { return reply(context, current_context); }
Status cuCtxGetDevice(int* device) { return reply(device, 0); }
Status cuCtxGetId(void*, uint64_t* id) { return reply<uint64_t>(id, 1); }

Status cuDevicePrimaryCtxGetState(int, unsigned* flags, int* is_active)
{
    *flags = 0;
    return reply(is_active, 0);
}

Status cuInit(unsigned) { return SUCCESS; }
Status cuGetErrorString(int, const char** text) { return reply(text, "emulated error"); }
Status cuDeviceGetCount(int* count) { return reply(count, 1); }
Status cuDeviceGet(int* device, int ordinal) { return reply(device, ordinal); }
Status cuDeviceGetAttribute(int* value, int, int) { return reply(value, 0); }
Status cuDeviceGetP2PAttribute(int* value, int, int, int) { return reply(value, 1); }
Status cuDeviceTotalMem_v2(size_t* bytes, int) { return reply(bytes, size_t{80} << 30); }

Status cuDeviceGetName(char* name, int capacity, int)
{
    std::strncpy(name, "emulated", capacity);
    return SUCCESS;
}

Status cuDeviceGetUuid_v2(char* uuid, int)
{
    std::memset(uuid, 1, 16);
    return SUCCESS;
}

// UCX's module loads only if these exist. It also links NVML, whose name this library takes.
const char* nvmlErrorString(int) { return "emulated error"; }

#define STUB(name) Status name() { return NOT_SUPPORTED; }
STUB(cuCtxPopCurrent_v2) STUB(cuCtxPushCurrent_v2) STUB(cuDevicePrimaryCtxRelease_v2)
STUB(cuEventCreate) STUB(cuEventDestroy_v2) STUB(cuEventQuery) STUB(cuEventRecord)
STUB(cuGetProcAddress_v2) STUB(cuIpcCloseMemHandle) STUB(cuIpcGetMemHandle)
STUB(cuIpcOpenMemHandle_v2) STUB(cuMemAddressFree) STUB(cuMemAddressReserve)
STUB(cuMemAllocManaged) STUB(cuMemAlloc_v2) STUB(cuMemCreate)
STUB(cuMemExportToShareableHandle) STUB(cuMemFree_v2) STUB(cuMemGetAddressRange_v2)
STUB(cuMemGetAllocationGranularity) STUB(cuMemGetAllocationPropertiesFromHandle)
STUB(cuMemImportFromShareableHandle) STUB(cuMemMap) STUB(cuMemPoolDestroy)
STUB(cuMemPoolExportPointer) STUB(cuMemPoolExportToShareableHandle)
STUB(cuMemPoolImportFromShareableHandle) STUB(cuMemPoolImportPointer) STUB(cuMemPoolSetAccess)
STUB(cuMemRangeGetAttribute) STUB(cuMemRelease) STUB(cuMemRetainAllocationHandle)
STUB(cuMemSetAccess) STUB(cuMemUnmap) STUB(cuMemcpyAsync) STUB(cuMemcpyDtoDAsync_v2)
STUB(cuMemcpyHtoD_v2) STUB(cuPointerSetAttribute) STUB(cuStreamAddCallback)
STUB(cuStreamCreate) STUB(cuStreamDestroy_v2) STUB(cuStreamSynchronize)
}
