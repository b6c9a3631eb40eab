// Fused CUDA kernels for model updates and dense layers, each in one pass over memory.
//
// CuPy compiles this file at run time (NVRTC or hiprtc, C++17), and `kernels.py` launches
// the kernels. FMA contraction is disabled so that elementwise kernels round as NumPy
// does. There are no includes, because the tests also compile this source for the
// host and compare it with NumPy.
//
// n is the number of elements of a vector. Scalars are passed as double and first rounded
// to the vector's type, as NumPy does with Python scalars.

using Index = long long;

// --- elementwise kernels, with 16-byte loads and stores where alignment allows

template <typename T, int width> struct alignas(width * sizeof(T)) Pack {
    T item[width];
};

// Access modes of a kernel's vectors. Write-only vectors are not loaded.
template <typename T> struct In {
    using Element = T;
    static constexpr bool read = true, written = false;
    const T* data;
};
template <typename T> struct Out {
    using Element = T;
    static constexpr bool read = false, written = true;
    T* data;
};
template <typename T> struct InOut {
    using Element = T;
    static constexpr bool read = true, written = true;
    T* data;
};

template <typename P, typename A> __device__ P get(A vector, Index start, Index k)
{
    P value{};
    if constexpr (A::read)
        value = reinterpret_cast<const P*>(vector.data + start)[k];
    return value;
}

template <typename P, typename A>
__device__ void put(A vector, Index start, Index k, const P& value)
{
    if constexpr (A::written)
        reinterpret_cast<P*>(vector.data + start)[k] = value;
}

template <typename T> __device__ int misalignment(const T* data, int width)
{
    return static_cast<int>(reinterpret_cast<unsigned long long>(data) / sizeof(T) % width);
}

__device__ Index thread_index()
{
    return static_cast<Index>(blockIdx.x) * blockDim.x + threadIdx.x;
}

__device__ Index grid_size()
{
    return static_cast<Index>(gridDim.x) * blockDim.x;
}

// Call f(i, element i of each vector) for every i < n. Elements between a scalar head and
// tail are processed in packs, which take 16 bytes of the first vector, of type T. If the
// vectors have different offsets from a pack's alignment, all elements are scalars.
template <typename T, typename F, typename First, typename... Rest>
__device__ void for_each(Index n, F f, First first, Rest... rest)
{
    constexpr int width = 16 / sizeof(T);
    const int offset = misalignment(first.data, width);
    const bool packed = (true && ... && (misalignment(rest.data, width) == offset));
    Index head = packed ? (width - offset) % width : n;
    if (head > n)
        head = n;
    const Index packs = (n - head) / width, tail = head + packs * width;

    const auto pack = [&](Index k, auto... values) {
#pragma unroll
        for (int j = 0; j < width; ++j)
            f(head + k * width + j, values.item[j]...);
        return [=](auto... vectors) { (put(vectors, head, k, values), ...); };
    };
    for (Index k = thread_index(); k < packs; k += grid_size())
        pack(k, get<Pack<T, width>>(first, head, k),
             get<Pack<typename Rest::Element, width>>(rest, head, k)...)(first, rest...);

    const auto single = [&](Index i, auto... values) {
        f(i, values...);
        return [=](auto... vectors) { (put(vectors, 0, i, values), ...); };
    };
    for (Index k = thread_index(); k < head + n - tail; k += grid_size()) {
        const Index i = k < head ? k : tail + k - head;
        single(i, get<T>(first, 0, i), get<typename Rest::Element>(rest, 0, i)...)(
            first, rest...);
    }
}

// y <- y + a x
template <typename T> __global__ void axpy(Index n, double a_, const T* x, T* y)
{
    const T a = a_;
    for_each<T>(n, [=](Index, T& y, T x) { y += a * x; }, InOut<T>{y}, In<T>{x});
}

// y <- (x + y) / 2
template <typename T> __global__ void average(Index n, const T* x, T* y)
{
    for_each<T>(n, [](Index, T& y, T x) { y = (x + y) * T(0.5); }, InOut<T>{y}, In<T>{x});
}

// x, y <- (x + y) / 2
template <typename T> __global__ void average_both(Index n, T* x, T* y)
{
    for_each<T>(
        n, [](Index, T& x, T& y) { x = y = (x + y) * T(0.5); }, InOut<T>{x}, InOut<T>{y});
}

// SGD update of one element; see optimizer.py for the formulas.
template <typename T> struct SgdRule {
    T lr, momentum, decay;
    bool nesterov;
    T scale;

    __device__ T decayed(T x, T g) const
    {
        g *= scale;
        return decay != 0 ? x * decay + g : g;
    }

    __device__ void descend(T& x, T g) const { x -= decayed(x, g) * lr; }

    __device__ void update(T& x, T g, T& u) const
    {
        const T d = decayed(x, g);
        u = u * momentum + d;
        x -= (nesterov ? u * momentum + d : u) * lr;
    }
};

// x <- x - lr (g + decay x)
template <typename T>
__global__ void descend(Index n, double lr, double decay, T* x, const T* g)
{
    const SgdRule<T> rule{T(lr), T(0), T(decay), false, T(1)};
    for_each<T>(n, [=](Index, T& x, T g) { rule.descend(x, g); }, InOut<T>{x}, In<T>{g});
}

// u <- momentum u + d, d = scale g + decay x; x <- x - lr u, or x - lr (d + momentum u)
template <typename T>
__global__ void update(Index n, double lr, double momentum, double decay, Index nesterov,
                       double scale, T* x, const T* g, T* u)
{
    const SgdRule<T> rule{T(lr), T(momentum), T(decay), nesterov != 0, T(scale)};
    for_each<T>(
        n, [=](Index, T& x, T g, T& u) { rule.update(x, g, u); }, InOut<T>{x}, In<T>{g},
        InOut<T>{u});
}

// Adam with bias correction; see updates.py for the formulas.
template <typename T>
__global__ void adam(Index n, double rate_, double root_, double beta1_, double beta2_,
                     double epsilon_, double decay_, double keep_, double scale, T* x,
                     const T* g, T* m, T* v)
{
    const T rate = rate_, root = root_, epsilon = epsilon_, keep = keep_;
    const T beta1 = beta1_, rest1 = 1 - beta1_, beta2 = beta2_, rest2 = 1 - beta2_;
    const SgdRule<T> rule{T(0), T(0), T(decay_), false, T(scale)};
    for_each<T>(
        n,
        [=](Index, T& x, T g, T& m, T& v) {
            const T d = rule.decayed(x, g);
            m = m * beta1 + d * rest1;
            v = v * beta2 + d * d * rest2;
            x = x * keep - m / (sqrt(v) * root + epsilon) * rate;
        },
        InOut<T>{x}, In<T>{g}, InOut<T>{m}, InOut<T>{v});
}

// z <- x / w, where w has one element
template <typename T> __global__ void debias(Index n, const T* x, const T* w_, T* z)
{
    const T w = *w_;
    for_each<T>(n, [=](Index, T& z, T x) { z = x / w; }, Out<T>{z}, In<T>{x});
}

// y <- y + a x, atomically, because other GPUs may add to y concurrently
template <typename T> __global__ void accumulate(Index n, double a_, const T* x, T* y)
{
    const T a = a_;
    for (Index i = thread_index(); i < n; i += grid_size())
        atomicAdd_system(y + i, a * x[i]);
}

using Checksum = unsigned long long;

__device__ Checksum raw_bits(float x) { return __float_as_uint(x); }
__device__ Checksum raw_bits(double x) { return __double_as_longlong(x); }

// Add a hash of each nonzero element and its position, start + i, to one of `sums`.
// The hash is the output function of the SplitMix64 generator.
template <typename T>
__global__ void checksum(Index n, Index start, const T* x, Checksum* sums)
{
    Checksum sum = 0;
    const auto add = [&](Index i, T value) {
        Checksum z = raw_bits(value) + (start + i) * 0x9e3779b97f4a7c15ull;
        z = (z ^ z >> 30) * 0xbf58476d1ce4e5b9ull;
        z = (z ^ z >> 27) * 0x94d049bb133111ebull;
        sum += value == 0 ? 0 : z ^ z >> 31;
    };
    for_each<T>(n, add, In<T>{x});
    atomicAdd(sums + threadIdx.x, sum);
}

// g <- g + strength g g (x - x_old)
template <typename T>
__global__ void compensate(Index n, double strength_, T* g, const T* x, const T* x_old)
{
    const T strength = strength_;
    for_each<T>(
        n, [=](Index, T& g, T x, T x_old) { g += g * g * (x - x_old) * strength; },
        InOut<T>{g}, In<T>{x}, In<T>{x_old});
}

// M <- memory M + (1 - memory) g g; g <- g + strength / sqrt(M + epsilon) g g (x - x_old)
template <typename T>
__global__ void compensate_adaptively(Index n, double strength_, double memory_,
                                      double epsilon_, T* g, const T* x, const T* x_old,
                                      T* mean_square)
{
    const T strength = strength_, memory = memory_, rest = 1 - memory_;
    const T epsilon = epsilon_;
    for_each<T>(
        n,
        [=](Index, T& g, T& mean, T x, T x_old) {
            const T square = g * g;
            mean = mean * memory + square * rest;
            g += square / sqrt(mean + epsilon) * (x - x_old) * strength;
        },
        InOut<T>{g}, InOut<T>{mean_square}, In<T>{x}, In<T>{x_old});
}

// y <- x as bfloat16, rounded to nearest with ties to even; NaN is preserved
__global__ void to_bfloat16(Index n, const float* x, unsigned short* y)
{
    for (Index i = thread_index(); i < n; i += grid_size()) {
        const unsigned bits = __float_as_uint(x[i]);
        const bool not_nan = (bits & 0x7fffffffu) <= 0x7f800000u;
        y[i] = not_nan ? (bits + 0x7fffu + (bits >> 16 & 1)) >> 16 : bits >> 16 | 0x40u;
    }
}

// --- teams

// A team is a run of consecutive threads that work on one row. It is a whole warp on GPUs
// with warps of 32, and half a wavefront on AMD GPUs with 64, so both sum in the same order.
constexpr int team_threads = 32;

__device__ int team_lane() { return threadIdx.x % team_threads; }
__device__ Index team_index() { return thread_index() / team_threads; }
__device__ Index team_count() { return grid_size() / team_threads; }

// Reduce a value over the team with f, and return the result to all of its threads.
template <typename T, typename F> __device__ T team_reduce(T value, F f)
{
    for (int distance = team_threads / 2; distance > 0; distance /= 2)
#ifdef __HIP__  // a wavefront runs in lockstep, and its other team may be inactive
        value = f(value, __shfl_xor(value, distance, team_threads));
#else
        value = f(value, __shfl_xor_sync(0xffffffffu, value, distance));
#endif
    return value;
}

// --- layers

// out[k] <- rows[indices[k]]. A row consists of `width` words of type U. Each team copies
// one row, and grid y divides the words of a row among blocks.
template <typename U>
__global__ void gather(Index batch, Index width, Index samples, const U* rows,
                       const Index* indices, U* out)
{
    const Index first = blockIdx.y * team_threads + team_lane();
    for (Index k = team_index(); k < batch; k += team_count()) {
        const Index index = indices[k];
        const Index row = index < 0 ? 0 : index < samples ? index : samples - 1;
        for (Index j = first; j < width; j += gridDim.y * team_threads)
            out[k * width + j] = rows[row * width + j];
    }
}

// out[indices[k]] <- values[k], for distinct indices
template <typename T>
__global__ void scatter(Index n, const T* values, const Index* indices, T* out)
{
    for (Index k = thread_index(); k < n; k += grid_size())
        out[indices[k]] = values[k];
}

// h <- h + b in each row; n < 2^32
template <typename T>
__global__ void add_bias(Index n, Index columns, T* h, const T* b)
{
    const unsigned width = columns;
    for_each<T>(
        n, [=](Index i, T& h) { h += b[static_cast<unsigned>(i) % width]; }, InOut<T>{h});
}

// h <- max(0, h + b) in each row; n < 2^32
template <typename T>
__global__ void bias_relu(Index n, Index columns, T* h, const T* b)
{
    const unsigned width = columns;
    for_each<T>(
        n,
        [=](Index i, T& h) {
            const T sum = h + b[static_cast<unsigned>(i) % width];
            h = sum < 0 ? T(0) : sum;  // propagates NaN
        },
        InOut<T>{h});
}

// Maximum block size of the kernels below.
constexpr int max_threads = 1024;

// out[part, column] <- sum of f(flat index) over the part's rows. Each block handles
// `lanes` columns (a power of two), with the rows interleaved among its threads.
// Grid x: column tiles; grid y: equal parts of the rows. The summation order is fixed.
template <typename T, typename F>
__device__ void column_sums(Index rows, Index columns, int lanes, T* out, F f)
{
    __shared__ T sums[max_threads];
    const int lane = threadIdx.x % lanes, row_stride = blockDim.x / lanes;
    const int first_row = threadIdx.x / lanes;
    const Index column = static_cast<Index>(blockIdx.x) * lanes + lane;
    const Index length = (rows + gridDim.y - 1) / gridDim.y;
    const Index first = blockIdx.y * length;
    const Index last = first + length < rows ? first + length : rows;
    T sum = 0;
    if (column < columns)
        for (Index row = first + first_row; row < last; row += row_stride)
            sum += f(row * columns + column);
    sums[threadIdx.x] = sum;
    for (int half = row_stride / 2; half > 0; half /= 2) {
        __syncthreads();
        if (first_row < half)
            sums[threadIdx.x] += sums[threadIdx.x + half * lanes];
    }
    if (first_row == 0 && column < columns)
        out[blockIdx.y * columns + column] = sums[lane];
}

// out[part] <- sum over the part's rows of grad_out
template <typename T>
__global__ void bias_backward(Index rows, Index columns, Index lanes, const T* grad_out,
                              T* out)
{
    column_sums(rows, columns, lanes, out, [=](Index i) { return grad_out[i]; });
}

// grad_out <- grad_out (h > 0); out[part] <- sum over the part's rows of grad_out
template <typename T>
__global__ void bias_relu_backward(Index rows, Index columns, Index lanes, T* grad_out,
                                   const T* h, T* out)
{
    column_sums(rows, columns, lanes, out, [=](Index i) {
        return grad_out[i] *= T(h[i] > 0);
    });
}

// loss[0] <- mean of loss[1], ..., loss[n], computed by a single block
__device__ void mean_of(Index n, double* loss)
{
    __shared__ double sums[max_threads];
    double sum = 0;
    for (Index i = threadIdx.x; i < n; i += blockDim.x)
        sum += loss[1 + i];
    sums[threadIdx.x] = sum;
    for (unsigned half = max_threads / 2; half > 0; half /= 2) {
        __syncthreads();
        if (threadIdx.x < half && threadIdx.x + half < blockDim.x)
            sums[threadIdx.x] += sums[threadIdx.x + half];
    }
    if (threadIdx.x == 0)
        loss[0] = sums[0] / n;
}

__global__ void mean_loss(Index n, double* loss) { mean_of(n, loss); }

// scores <- (softmax(scores) - onehot(labels)) / batch, loss[1 + row] <- -log softmax at
// the label. Each team handles one row. A single-block launch also sets loss[0] <- mean.
template <typename T>
__global__ void cross_entropy(Index batch, Index classes, T* scores, const Index* labels,
                              double* loss)
{
    const auto larger = [](T a, T b) { return a < b ? b : a; };
    const auto plus = [](T a, T b) { return a + b; };
    const int lane = team_lane();
    for (Index row = team_index(); row < batch; row += team_count()) {
        T* const s = scores + row * classes;
        const Index label = labels[row];
        T top = s[0];
        for (Index j = lane; j < classes; j += team_threads)
            top = larger(top, s[j]);
        top = team_reduce(top, larger);
        const bool has_label = label % team_threads == lane;  // it overwrites s[label]
        const T label_score = has_label ? s[label] - top : T(0);
        T total = 0;
        for (Index j = lane; j < classes; j += team_threads)
            total += s[j] = exp(s[j] - top);
        total = team_reduce(total, plus);
        for (Index j = lane; j < classes; j += team_threads)
            s[j] = (s[j] / total - T(j == label)) / T(batch);
        if (has_label)
            loss[1 + row] = log(total) - label_score;
    }
    if (gridDim.x > 1)
        return;
    __syncthreads();
    mean_of(batch, loss);
}
