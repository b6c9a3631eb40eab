// GPU compression kernels, for the wire formats that `codecs.py` defines.
//
// This file is appended to `kernels.cu` and compiled with it. Encoded buffers are aligned
// to 4 bytes, or to 2 in the 16-bit formats. Vectors may be slices that start at any
// element. Only the 16-bit formats use vectorized loads and stores.

using Bits = unsigned long long;

// Bit pattern of |x|. It sorts in the same order as the magnitudes, with NaN last.
__device__ Bits magnitude_bits(float x) { return __float_as_uint(x) & 0x7fffffffu; }
__device__ Bits magnitude_bits(double x)
{
    return __double_as_longlong(x) & 0x7fffffffffffffffll;
}

// --- 16-bit formats; NaN is preserved

// Convert to bfloat16, rounding to nearest with ties away from zero.
__device__ unsigned short bfloat16_of(float x)
{
    const unsigned bits = __float_as_uint(x);
    return magnitude_bits(x) > 0x7f800000u ? bits >> 16 | 0x40u : (bits + 0x8000u) >> 16;
}

__device__ float from_bfloat16(unsigned bits) { return __uint_as_float(bits << 16); }

// Convert to IEEE half precision, rounding to nearest with ties to even. Taking a double
// avoids double rounding for either element type.
__device__ unsigned short half_of(double x)
{
    constexpr int dropped = 52 - 10;  // mantissa bits that are dropped
    constexpr Bits one = 1, infinity = 0x7c00, exponent = one << 52;
    const Bits magnitude = magnitude_bits(x), sign = __double_as_longlong(x) >> 48 & 0x8000;
    if (magnitude > 2047 * exponent)
        return sign | infinity | 0x200;
    if (magnitude >= (1023 + 16) * exponent)
        return sign | infinity;
    // subnormal: adding 2^28 rounds to steps of 2^-24
    if (magnitude < (1023 - 14) * exponent)
        return sign | (__double_as_longlong(fabs(x) + (1 << 28)) & 0x7ff);
    const Bits bits = magnitude - (1023 - 15) * exponent, odd = bits >> dropped & 1;
    return sign | (bits + (one << (dropped - 1)) - 1 + odd) >> dropped;
}

__device__ float from_half(unsigned bits)
{
    const unsigned exponent = bits >> 10 & 31, fraction = bits & 1023;
    const unsigned shifted = exponent == 31 ? 255 : exponent + 127 - 15;
    const float magnitude = exponent == 0 ? fraction / float(1 << 24)
                                     : __uint_as_float(shifted << 23 | fraction << 13);
    return bits >> 15 ? -magnitude : magnitude;
}

using Short = unsigned short;

// Either of the 16-bit formats, for elements of type T.
template <typename T> struct SixteenBits {
    bool is_half;

    __device__ Short encode(T x) const { return is_half ? half_of(x) : bfloat16_of(x); }
    __device__ T decode(Short p) const { return is_half ? from_half(p) : from_bfloat16(p); }

    __device__ void write(Index n, const T* x, Short* encoded) const
    {
        const auto f = [form = *this](Index, T x, Short& p) { p = form.encode(x); };
        for_each<T>(n, f, In<T>{x}, Out<Short>{encoded});
    }

    __device__ void read(Index n, const Short* encoded, T* x) const
    {
        const auto f = [form = *this](Index, T& x, Short p) { x = form.decode(p); };
        for_each<T>(n, f, Out<T>{x}, In<Short>{encoded});
    }

    __device__ void add(Index n, const Short* encoded, T weight, T* x) const
    {
        const SixteenBits form = *this;
        const auto f = [=](Index, T& x, Short p) { x += weight * form.decode(p); };
        for_each<T>(n, f, InOut<T>{x}, In<Short>{encoded});
    }
};

template <typename T> __global__ void write_bfloat16(Index n, const T* x, Short* encoded)
{
    SixteenBits<T>{false}.write(n, x, encoded);
}

template <typename T> __global__ void read_bfloat16(Index n, const Short* encoded, T* x)
{
    SixteenBits<T>{false}.read(n, encoded, x);
}

template <typename T>
__global__ void add_bfloat16(Index n, const Short* encoded, double weight, T* x)
{
    SixteenBits<T>{false}.add(n, encoded, weight, x);
}

template <typename T> __global__ void write_half(Index n, const T* x, Short* encoded)
{
    SixteenBits<T>{true}.write(n, x, encoded);
}

template <typename T> __global__ void read_half(Index n, const Short* encoded, T* x)
{
    SixteenBits<T>{true}.read(n, encoded, x);
}

template <typename T>
__global__ void add_half(Index n, const Short* encoded, double weight, T* x)
{
    SixteenBits<T>{true}.add(n, encoded, weight, x);
}

// p <- Q(share x); x <- x - copies p, where Q rounds to 16 bits
template <typename T>
__global__ void extract_rounded(Index n, Index is_half, T* x, Short* encoded, double share_,
                                double copies_)
{
    const SixteenBits<T> form{is_half != 0};
    const T share = share_, copies = copies_;
    const auto f = [=](Index, T& x, Short& p) {
        p = form.encode(x * share);
        x -= copies * form.decode(p);
    };
    for_each<T>(n, f, InOut<T>{x}, Out<Short>{encoded});
}

// x <- x - Q(x) + p
template <typename T>
__global__ void replace_rounded(Index n, Index is_half, T* x, const Short* encoded)
{
    const SixteenBits<T> form{is_half != 0};
    const auto f = [=](Index, T& x, Short p) {
        x = x - form.decode(form.encode(x)) + form.decode(p);
    };
    for_each<T>(n, f, InOut<T>{x}, In<Short>{encoded});
}

// Split the sum of all three vectors into two rounded halves and a remainder.
template <typename T>
__global__ void average_rounded(Index n, Index is_half, T* remainder, Short* own,
                                Short* remote)
{
    const SixteenBits<T> form{is_half != 0};
    const auto f = [=](Index, T& rest, Short& own, Short& remote) {
        rest = rest + form.decode(own) + form.decode(remote);
        remote = form.encode(rest * T(0.5));
        rest -= form.decode(remote);
        own = form.encode(rest);
        rest -= form.decode(own);
    };
    for_each<T>(n, f, InOut<T>{remainder}, InOut<Short>{own}, InOut<Short>{remote});
}

// --- sign compression: a float32 scale, then one bit per element, most significant first

constexpr int scale_bytes = 4;

// Write the sign bits, and abs_sums[part] <- sum of |x| over the part's elements.
template <typename T>
__global__ void write_signs(Index n, const T* x, unsigned char* encoded, double* abs_sums)
{
    column_sums((n + 7) / 8, 1, 1, abs_sums, [=](Index k) {
        double sum = 0;
        unsigned bits = 0;
        for (Index i = 8 * k; i < 8 * k + 8; ++i) {
            const T value = i < n ? x[i] : T(0);
            bits = bits << 1 | (value > 0);
            sum += fabs(value);
        }
        encoded[scale_bytes + k] = bits;
        return sum;
    });
}

// Write the mean of |x|. One thread is enough, because there are few partial sums.
__global__ void write_scale(Index n, Index parts, const double* abs_sums, float* encoded)
{
    double sum = 0;
    for (Index k = 0; k < parts; ++k)
        sum += abs_sums[k];
    *encoded = sum / (n > 0 ? n : 1);
}

// Return scale or -scale. The arithmetic matches NumPy's, even for an infinite scale.
template <typename T> __device__ T from_sign(const unsigned char* encoded, Index i)
{
    const double scale = *reinterpret_cast<const float*>(encoded);
    const int bit = encoded[scale_bytes + i / 8] >> (7 - i % 8) & 1;
    return T(bit * (2 * scale)) - T(scale);
}

template <typename T>
__global__ void read_signs(Index n, const unsigned char* encoded, T* x)
{
    for (Index i = thread_index(); i < n; i += grid_size())
        x[i] = from_sign<T>(encoded, i);
}

template <typename T>
__global__ void add_signs(Index n, const unsigned char* encoded, double weight, T* x)
{
    for (Index i = thread_index(); i < n; i += grid_size())
        x[i] += T(weight) * from_sign<T>(encoded, i);
}

// --- 4-bit integers, in groups that start with a float32 scale

constexpr int int4_group = 128, int4_group_bytes = scale_bytes + int4_group / 2;

__device__ int int4_group_length(Index n, Index group)
{
    return n - group * int4_group < int4_group ? n - group * int4_group : int4_group;
}

template <typename T> __device__ int int4_code(T x, float scale)
{
    const T level = scale > 0 ? x / T(scale) : T(0);
    return int((level < -7 ? T(-7) : level > 7 ? T(7) : level) + T(8.5));
}

// Each team encodes one group at a time.
template <typename T>
__global__ void write_int4(Index n, const T* x, unsigned char* encoded)
{
    const int lane = team_lane();
    const auto larger = [](T a, T b) { return magnitude_bits(b) > magnitude_bits(a) ? b : a; };
    for (Index group = team_index(); group * int4_group < n; group += team_count()) {
        const T* values = x + group * int4_group;
        unsigned char* bytes = encoded + group * int4_group_bytes;
        const int length = int4_group_length(n, group), half = (length + 1) / 2;
        T largest = 0;
        for (int i = lane; i < length; i += team_threads)
            largest = larger(largest, values[i]);
        const float rounded = T(fabs(team_reduce(largest, larger))) / T(7);
        const bool finite = magnitude_bits(rounded) < 0x7f800000u;
        const float scale = finite ? rounded : __uint_as_float(0x7fc00000u);
        if (lane == 0)
            *reinterpret_cast<float*>(bytes) = scale;
        for (int k = lane; k < half; k += team_threads) {
            const T second = half + k < length ? values[half + k] : T(0);
            bytes[scale_bytes + k] = int4_code(values[k], scale) | int4_code(second, scale) << 4;
        }
    }
}

template <typename T> __device__ T from_int4(Index n, const unsigned char* encoded, Index i)
{
    const unsigned char* bytes = encoded + i / int4_group * int4_group_bytes;
    const int k = i % int4_group, half = (int4_group_length(n, i / int4_group) + 1) / 2;
    const int code = k < half ? bytes[scale_bytes + k] & 15 : bytes[scale_bytes + k - half] >> 4;
    return T(code - 8) * T(*reinterpret_cast<const float*>(bytes));
}

template <typename T>
__global__ void read_int4(Index n, const unsigned char* encoded, T* x)
{
    for (Index i = thread_index(); i < n; i += grid_size())
        x[i] = from_int4<T>(n, encoded, i);
}

template <typename T>
__global__ void add_int4(Index n, const unsigned char* encoded, double weight, T* x)
{
    for (Index i = thread_index(); i < n; i += grid_size())
        x[i] += T(weight) * from_int4<T>(n, encoded, i);
}

// --- top-k by magnitude: the indices, then the values as float32

constexpr int digits = 256;

// State of the radix selection of the k-th largest magnitude (the threshold). It finds
// one 8-bit digit per pass, most significant first.
struct RadixSelect {
    Bits threshold;  // prefix of the threshold found so far
    Bits above;  // number of magnitudes with a larger prefix
    Bits counts[digits];  // histogram of the next digit among those with this prefix
};

template <typename T>
__global__ void count_digits(Index n, Index shift, const T* x, RadixSelect* search)
{
    __shared__ unsigned counts[digits];
    for (int k = threadIdx.x; k < digits; k += blockDim.x)
        counts[k] = 0;
    __syncthreads();
    const Bits prefix = search->threshold >> shift >> 8;
    for (Index i = thread_index(); i < n; i += grid_size()) {
        const Bits magnitude = magnitude_bits(x[i]) >> shift;
        if (magnitude >> 8 == prefix)
            atomicAdd(counts + magnitude % digits, 1u);
    }
    __syncthreads();
    for (int k = threadIdx.x; k < digits; k += blockDim.x)
        if (counts[k])
            atomicAdd(search->counts + k, Bits(counts[k]));
}

// Select the next digit of the `count`-th largest magnitude. Launch one block of `digits`
// threads.
__global__ void choose_digit(Index count, Index shift, RadixSelect* search)
{
    __shared__ Bits counts[digits];
    counts[threadIdx.x] = search->counts[threadIdx.x];
    search->counts[threadIdx.x] = 0;
    __syncthreads();
    if (threadIdx.x > 0)
        return;
    Bits digit = digits - 1, above = search->above;
    for (; digit > 0 && above + counts[digit] < Bits(count); --digit)
        above += counts[digit];
    search->threshold |= digit << shift;
    search->above = above;
}

// A tally counts magnitudes above the threshold in its low 32 bits, and magnitudes equal
// to the threshold in its high 32 bits.
constexpr Index tie_unit = 1ll << 32;

__device__ Index tally(Bits magnitude, Bits threshold)
{
    return magnitude > threshold ? 1 : magnitude == threshold ? tie_unit : 0;
}

// tallies[part] <- numbers of the part's elements above and equal to the threshold
template <typename T>
__global__ void count_largest(Index n, const T* x, const RadixSelect* search,
                              Index* tallies)
{
    const Bits threshold = search->threshold;
    column_sums(n, 1, 1, tallies, [=](Index i) {
        return tally(magnitude_bits(x[i]), threshold);
    });
}

// Write the `count` largest elements in index order. Ties at the threshold go to the
// lowest indices. Grid y: the same parts as in count_largest, at most blockDim.x of them.
// Each thread scans a contiguous range and gets its output offset from a prefix sum.
template <typename T>
__global__ void write_largest(Index n, Index count, const T* x, const RadixSelect* search,
                              const Index* tallies, int* indices)
{
    __shared__ Index offsets[2 * max_threads];
    float* const values = reinterpret_cast<float*>(indices + count);
    const Bits threshold = search->threshold;
    const Index max_ties = count - search->above, threads = blockDim.x;
    const Index length = (n + gridDim.y - 1) / gridDim.y, part = blockIdx.y * length;
    const Index end = part + length < n ? part + length : n;
    const Index span = (length + threads - 1) / threads, first = part + threadIdx.x * span;
    const Index last = first + span < end ? first + span : end;

    Index own_tally = 0;
    for (Index i = first; i < last; ++i)
        own_tally += tally(magnitude_bits(x[i]), threshold);
    offsets[threadIdx.x] = threadIdx.x < blockIdx.y ? tallies[threadIdx.x] : 0;
    offsets[threads + threadIdx.x] = own_tally;
    __syncthreads();
    if (threadIdx.x == 0) {
        Index sum = 0;
        for (Index k = 0; k < 2 * threads; ++k) {
            const Index value = offsets[k];
            offsets[k] = sum;
            sum += value;
        }
    }
    __syncthreads();
    Index above = offsets[threads + threadIdx.x] % tie_unit;
    Index ties = offsets[threads + threadIdx.x] / tie_unit;
    if (ties > max_ties)
        ties = max_ties;
    for (Index i = first; i < last; ++i) {
        const Bits magnitude = magnitude_bits(x[i]);
        if (magnitude < threshold || (magnitude == threshold && ties == max_ties))
            continue;
        indices[above + ties] = i;
        values[above + ties] = x[i];
        ++(magnitude == threshold ? ties : above);
    }
}

// Scatter the values to their indices. The caller has zeroed x.
template <typename T> __global__ void read_largest(Index count, const int* indices, T* x)
{
    const float* const values = reinterpret_cast<const float*>(indices + count);
    for (Index k = thread_index(); k < count; k += grid_size())
        x[indices[k]] = values[k];
}

// Accumulate the values at their indices, which are distinct.
template <typename T>
__global__ void add_largest(Index count, const int* indices, double weight, T* x)
{
    const float* const values = reinterpret_cast<const float*>(indices + count);
    for (Index k = thread_index(); k < count; k += grid_size())
        x[indices[k]] += T(weight) * T(values[k]);
}
