// CUDA kernels for convolutional networks, launched by `convnet.py`.
//
// CuPy compiles this file at run time, with FMA contraction enabled. It has no includes
// and no names that clash with `kernels.cu`, because the tests compile both files
// together for the host.
//
// Feature maps are stored channel by channel, with strides of `length` elements per
// channel, `image` per image and `row` per row. The first `height` rows and `width`
// columns of an image are pixels, and the rest is zero padding. Pointers address the
// first pixel. Margins before the first and after the last pixel keep every tap (offset
// within the convolution window) in bounds.
//
// All sums use a fixed order, so results are reproducible.

using Index = long long;

// Coordinates of a feature map element, and whether it is a pixel or padding.
struct Position {
    int image, y, x;
    bool pixel;
};

__device__ Position locate(int m, int length, int image, int row, int height, int width)
{
    const int n = m / image, rest = m - n * image, y = rest / row, x = rest - y * row;
    return {n, y, x, m < length && y < height && x < width};
}

// Maximum block size of kernels that call block_sum.
constexpr int max_sum_threads = 256;

// Sum a value over the block and return it to all threads. blockDim must be a power of 2.
template <typename S> __device__ S block_sum(S value)
{
    __shared__ S sums[max_sum_threads];
    __syncthreads();
    sums[threadIdx.x] = value;
    for (unsigned half = blockDim.x / 2; half > 0; half /= 2) {
        __syncthreads();
        if (threadIdx.x < half)
            sums[threadIdx.x] += sums[threadIdx.x + half];
    }
    __syncthreads();
    return sums[0];
}

// --- convolutions

constexpr int conv_threads = 128;  // threads per block
constexpr int conv_channels = 16;  // output channels computed by each thread
constexpr int depth = 32;  // input channels whose weights are loaded at a time

// out[o, m] <- sum over taps and c of W[o, tap, c] in[c, position of the tap]. With
// `accumulate`, the sum is accumulated into out.
//
// The position is (multiply (y, x) + sign tap) / divide, and a tap is skipped if the
// division has a remainder. The forward pass uses multiply = stride, divide = 1 and
// sign = 1. The input gradient uses multiply = 1, divide = stride and sign = -1.
// Grid x: elements; grid y: output channels.
template <typename T, int columns>
__global__ void convolve(Index size, Index inputs, Index outputs, Index in_length,
                         Index in_image, Index in_row, Index length, Index image,
                         Index row, Index height, Index width, Index multiply,
                         Index divide, Index sign, Index w_out, Index w_in,
                         Index accumulate, const T* W, const T* in, T* out)
{
    alignas(16) __shared__ T w[depth][conv_channels];
    const int reach = size / 2, taps = size * size, side = size;
    const int first = blockIdx.y * conv_channels;
    const int w_tap = w_in == 1 ? inputs : outputs;
    const int channels = inputs, total = outputs, stride = in_length;
    T sum[columns][conv_channels];
    Position position[columns];
#pragma unroll
    for (int j = 0; j < columns; ++j) {
        const int m = (blockIdx.x * columns + j) * conv_threads + threadIdx.x;
        position[j] = locate(m, length, image, row, height, width);
#pragma unroll
        for (int o = 0; o < conv_channels; ++o)
            sum[j][o] = 0;
    }
    for (int tap = 0; tap < taps; ++tap) {
        const int dy = tap / side - reach, dx = tap % side - reach;
        bool valid[columns];
        const T* from[columns];
#pragma unroll
        for (int j = 0; j < columns; ++j) {
            int y = position[j].y * int(multiply) + int(sign) * dy;
            int x = position[j].x * int(multiply) + int(sign) * dx;
            valid[j] = position[j].pixel;
            if (divide > 1) {
                valid[j] = valid[j] && y % int(divide) == 0 && x % int(divide) == 0;
                y /= int(divide);
                x /= int(divide);
            }
            from[j] = in + (position[j].image * int(in_image) + y * int(in_row) + x);
        }
        for (int start = 0; start < channels; start += depth) {
            const int chunk = channels - start < depth ? channels - start : depth;
            __syncthreads();
            for (int i = threadIdx.x; i < chunk * conv_channels; i += conv_threads) {
                const int c = i / conv_channels, o = i % conv_channels;
                T value = 0;
                if (first + o < total)
                    value = W[(first + o) * w_out + tap * w_tap + (start + c) * w_in];
                w[c][o] = value;
            }
            __syncthreads();
#pragma unroll 4
            for (int c = 0; c < chunk; ++c) {
                T value[columns];
#pragma unroll
                for (int j = 0; j < columns; ++j)
                    value[j] = valid[j] ? from[j][c * stride] : T(0);
#pragma unroll
                for (int o = 0; o < conv_channels; ++o)
#pragma unroll
                    for (int j = 0; j < columns; ++j)
                        sum[j][o] += w[c][o] * value[j];
            }
#pragma unroll
            for (int j = 0; j < columns; ++j)
                from[j] += chunk * stride;
        }
    }
#pragma unroll
    for (int j = 0; j < columns; ++j) {
        const int m = (blockIdx.x * columns + j) * conv_threads + threadIdx.x;
        if (m >= length)
            continue;
#pragma unroll
        for (int o = 0; o < conv_channels; ++o) {
            if (first + o >= total)
                continue;
            T* const to = out + (first + o) * length + m;
            const T value = position[j].pixel ? sum[j][o] : T(0);
            *to = accumulate ? *to + value : value;
        }
    }
}

constexpr int wgrad_threads = 256;  // threads per block
constexpr int tile = 16;  // input channels, and output channels, per block
constexpr int groups = 4;  // thread groups among which a block divides its elements

// Partial sums of the weight gradient: out[part, o, tap, c] <- sum over the part's
// elements m of d[o, m] in[c, position of the tap]. Grid x: tiles of o and c; grid y:
// subsets of the elements, each of which produces `groups` parts.
template <typename T, int size>
__global__ void weight_gradient(Index inputs, Index outputs, Index in_length,
                                Index in_image, Index in_row, Index length, Index image,
                                Index row, Index height, Index width, Index multiply,
                                const T* in, const T* d, T* out)
{
    constexpr int taps = size * size, reach = size / 2;
    constexpr int chunk = size <= 3 ? 32 : 8;  // elements at a time
    constexpr int rows = size <= 3 ? 4 : 1;  // rows of d per thread at a time
    constexpr int passes = tile / 4 / rows;
    __shared__ T xs[taps][tile][chunk + 1];
    __shared__ T ds[tile][chunk + 1];
    const int input_tiles = (int(inputs) + tile - 1) / tile;
    const int c_first = blockIdx.x % input_tiles * tile;
    const int o_first = blockIdx.x / input_tiles * tile;
    const int c = threadIdx.x % tile, lane = threadIdx.x / tile % 4;
    const int group = threadIdx.x / (tile * 4);
    T sum[passes * rows][taps];
#pragma unroll
    for (int r = 0; r < passes * rows; ++r)
#pragma unroll
        for (int tap = 0; tap < taps; ++tap)
            sum[r][tap] = 0;
    const int pieces = (int(length) + chunk - 1) / chunk;
    for (int piece = blockIdx.y; piece < pieces; piece += gridDim.y) {
        __syncthreads();
        for (int i = threadIdx.x; i < tile * chunk; i += wgrad_threads) {
            const int o = i / chunk, k = i % chunk, m = piece * chunk + k;
            const bool valid = o_first + o < outputs && m < length;
            ds[o][k] = valid ? d[(o_first + o) * length + m] : T(0);
        }
        for (int i = threadIdx.x; i < taps * chunk; i += wgrad_threads) {
            const int tap = i / chunk, k = i % chunk, m = piece * chunk + k;
            const Position at = locate(m, length, image, row, height, width);
            const int y = at.y * int(multiply) + tap / size - reach;
            const int x = at.x * int(multiply) + tap % size - reach;
            const T* const from = in + (at.image * int(in_image) + y * int(in_row) + x);
            for (int j = 0; j < tile; ++j) {
                const bool valid = at.pixel && c_first + j < inputs;
                xs[tap][j][k] = valid ? from[(c_first + j) * in_length] : T(0);
            }
        }
        __syncthreads();
        for (int k = group; k < chunk; k += groups) {
            T x[taps];
#pragma unroll
            for (int tap = 0; tap < taps; ++tap)
                x[tap] = xs[tap][c][k];
#pragma unroll
            for (int r = 0; r < passes * rows; ++r) {
                const T value = ds[lane * (passes * rows) + r][k];
#pragma unroll
                for (int tap = 0; tap < taps; ++tap)
                    sum[r][tap] += value * x[tap];
            }
        }
    }
    const Index part = blockIdx.y * groups + group;
#pragma unroll
    for (int r = 0; r < passes * rows; ++r) {
        const int o = o_first + lane * (passes * rows) + r;
        if (o >= outputs || c_first + c >= inputs)
            continue;
#pragma unroll
        for (int tap = 0; tap < taps; ++tap)
            out[((part * outputs + o) * taps + tap) * inputs + c_first + c] = sum[r][tap];
    }
}

// im2col: columns[tap, c, m] <- in[c, m + tap].
// Grid x: elements; grid y: taps and channels.
template <typename T>
__global__ void im2col(Index size, Index channels, Index length, Index row, const T* in,
                       T* columns)
{
    const int tap = blockIdx.y / channels, c = blockIdx.y % channels;
    const int dy = tap / int(size) - int(size) / 2, dx = tap % int(size) - int(size) / 2;
    const Index m = static_cast<Index>(blockIdx.x) * blockDim.x + threadIdx.x;
    if (m < length)
        columns[blockIdx.y * length + m] = in[c * length + m + dy * row + dx];
}

// --- batch normalization; grid x: slices of a channel, grid y: channels

// Bounds of this block's slice of a channel.
__device__ int slice_start(Index length)
{
    return static_cast<int>(length * blockIdx.x / gridDim.x);
}

__device__ int slice_end(Index length)
{
    return static_cast<int>(length * (blockIdx.x + 1) / gridDim.x);
}

// parts[c, slice] <- pixel count, mean, and sum of squared deviations from the mean
template <typename T>
__global__ void batch_norm_statistics(Index length, Index image, Index row, Index height,
                                      Index width, const T* values, T* parts)
{
    const T* const y = values + blockIdx.y * length;
    const int start = slice_start(length) + threadIdx.x, end = slice_end(length);
    T sum = 0, count = 0;
    for (int m = start; m < end; m += blockDim.x)
        if (locate(m, length, image, row, height, width).pixel) {
            sum += y[m];
            count += 1;
        }
    count = block_sum(count);
    const T mean = block_sum(sum) / (count > 0 ? count : T(1));
    T squares = 0;
    for (int m = start; m < end; m += blockDim.x)
        if (locate(m, length, image, row, height, width).pixel)
            squares += (y[m] - mean) * (y[m] - mean);
    squares = block_sum(squares);
    if (threadIdx.x > 0)
        return;
    T* const part = parts + (blockIdx.y * gridDim.x + blockIdx.x) * 3;
    part[0] = count;
    part[1] = mean;
    part[2] = squares;
}

// out <- max(0, gamma (values - mean) / sqrt(variance + eps) + beta + shortcut), with
// zero padding. If `training`, the mean and variance are first combined from `parts`.
// `shortcut` is the stride at which `residual` is sampled, or 0 for no shortcut. `residual`
// may have fewer channels.
template <typename T>
__global__ void batch_norm(Index length, Index image, Index row, Index height,
                           Index width, Index training, Index shortcut,
                           Index res_channels, Index res_length, Index res_image,
                           Index res_row, double eps, const T* values, const T* parts,
                           const T* gamma, const T* beta, const T* residual, T* mean_,
                           T* variance_, T* out)
{
    const int c = blockIdx.y;
    T mean = mean_[c], variance = variance_[c];
    if (training) {
        const T* const part = parts + (c * gridDim.x + threadIdx.x) * 3;
        const bool has_part = threadIdx.x < gridDim.x;
        const T count = has_part ? part[0] : T(0), part_mean = has_part ? part[1] : T(0);
        const T squares = has_part ? part[2] : T(0);
        const T total = block_sum(count);
        mean = block_sum(count * part_mean) / total;
        const T delta = part_mean - mean;
        variance = block_sum(squares + count * delta * delta) / total;
        __syncthreads();
        if (blockIdx.x == 0 && threadIdx.x == 0) {
            mean_[c] = mean;
            variance_[c] = variance;
        }
    }
    const T factor = gamma[c] / sqrt(variance + T(eps)), shift = beta[c];
    const T* const y = values + c * length;
    const bool has_residual = shortcut > 0 && c < res_channels;
    for (int m = slice_start(length) + threadIdx.x; m < slice_end(length);
         m += blockDim.x) {
        const Position at = locate(m, length, image, row, height, width);
        T value = (y[m] - mean) * factor + shift;
        if (has_residual && at.pixel)
            value += residual[c * res_length + at.image * res_image +
                            at.y * shortcut * res_row + at.x * shortcut];
        value = value < 0 ? T(0) : value;  // propagates NaN
        out[c * length + m] = at.pixel ? value : T(0);
    }
}

// d = grad_out where out > 0, else 0; parts[c, slice] <- sum d, sum d (values - mean)
template <typename T>
__global__ void batch_norm_sums(Index length, const T* values, const T* out,
                                const T* grad_out, const T* mean_, T* parts)
{
    const int c = blockIdx.y;
    const T mean = mean_[c];
    T sum = 0, product = 0;
    for (Index m = c * length + slice_start(length) + threadIdx.x;
         m < c * length + slice_end(length); m += blockDim.x) {
        const T d = out[m] > 0 ? grad_out[m] : T(0);
        sum += d;
        product += d * (values[m] - mean);
    }
    sum = block_sum(sum);
    product = block_sum(product);
    if (threadIdx.x > 0)
        return;
    T* const part = parts + (c * gridDim.x + blockIdx.x) * 2;
    part[0] = sum;
    part[1] = product;
}

// Batch norm backward pass: grad_out <- d (see batch_norm_sums), values <- input
// gradient, and dgamma and dbeta. n is the number of pixels in a channel.
template <typename T>
__global__ void batch_norm_backward(Index length, Index image, Index row, Index height,
                                    Index width, Index n, double eps, T* values,
                                    const T* out, T* grad_out, const T* mean_,
                                    const T* variance_, const T* parts, const T* gamma,
                                    T* dgamma, T* dbeta)
{
    const int c = blockIdx.y;
    const T* const part = parts + (c * gridDim.x + threadIdx.x) * 2;
    const bool has_part = threadIdx.x < gridDim.x;
    const T sum = block_sum(has_part ? part[0] : T(0));
    const T product = block_sum(has_part ? part[1] : T(0));
    const T s = 1 / sqrt(variance_[c] + T(eps)), mean = mean_[c];
    if (blockIdx.x == 0 && threadIdx.x == 0) {
        dgamma[c] = product * s;
        dbeta[c] = sum;
    }
    const T factor = gamma[c] * s, slope = s * s * (product / T(n)), mean_d = sum / T(n);
    for (int m = slice_start(length) + threadIdx.x; m < slice_end(length);
         m += blockDim.x) {
        const Index i = c * length + m;
        const Position at = locate(m, length, image, row, height, width);
        const T d = out[i] > 0 ? grad_out[i] : T(0);
        const T grad_in = factor * (d - mean_d - (values[i] - mean) * slope);
        grad_out[i] = d;
        values[i] = at.pixel ? grad_in : T(0);
    }
}

// --- pooling

// out <- max(0, (maximum or mean of each 2 x 2 window) + b), with zero padding.
// Grid x: elements of out; grid y: channels
template <typename T>
__global__ void pool(Index average, Index in_length, Index in_image, Index in_row,
                     Index length, Index image, Index row, Index height, Index width,
                     const T* values, const T* b, T* out)
{
    const int c = blockIdx.y, m = blockIdx.x * blockDim.x + threadIdx.x;
    if (m >= length)
        return;
    const Position at = locate(m, length, image, row, height, width);
    T value = 0;
    if (at.pixel) {
        const T* const v = values + c * in_length + at.image * in_image +
                           2 * at.y * in_row + 2 * at.x;
        const T window[] = {v[0], v[1], v[in_row], v[in_row + 1]};
        value = window[0];
        for (int k = 1; k < 4; ++k)
            value = average ? value + window[k] : window[k] > value ? window[k] : value;
        value = (average ? value * T(0.25) : value) + b[c];
        value = value < 0 ? T(0) : value;
    }
    out[c * length + m] = value;
}

// Pooling backward pass: grad_out <- grad_out where out > 0, else 0;
// values <- input gradient
template <typename T>
__global__ void pool_backward(Index average, Index in_length, Index in_image,
                              Index in_row, Index length, Index image, Index row,
                              Index height, Index width, T* values, const T* out,
                              T* grad_out)
{
    const int c = blockIdx.y, m = blockIdx.x * blockDim.x + threadIdx.x;
    if (m >= length)
        return;
    const Index i = c * length + m;
    const Position at = locate(m, length, image, row, height, width);
    const T d = at.pixel && out[i] > 0 ? grad_out[i] : T(0);
    grad_out[i] = d;
    if (!at.pixel)
        return;
    T* const v = values + c * in_length + at.image * in_image + 2 * at.y * in_row +
                 2 * at.x;
    const Index offsets[] = {0, 1, in_row, in_row + 1};
    int largest = 0;
    for (int k = 1; k < 4; ++k)
        if (v[offsets[k]] > v[offsets[largest]])
            largest = k;
    for (int k = 0; k < 4; ++k)
        v[offsets[k]] = average ? d * T(0.25) : k == largest ? d : T(0);
}

// out[c] <- sum of x[c, :], with one block per channel
template <typename T> __global__ void channel_sums(Index length, const T* x, T* out)
{
    T sum = 0;
    for (Index m = threadIdx.x; m < length; m += blockDim.x)
        sum += x[blockIdx.x * length + m];
    sum = block_sum(sum);
    if (threadIdx.x == 0)
        out[blockIdx.x] = sum;
}

// rows[n, c] <- mean over pixels of values[c, n], with one block per image and channel.
// Grid x: images; grid y: channels
template <typename T>
__global__ void global_average(Index count, Index channels, Index length, Index image,
                               Index pixels, const T* values, T* rows)
{
    const Index n = blockIdx.x, c = blockIdx.y;
    T sum = 0;
    for (Index m = threadIdx.x; m < image; m += blockDim.x)
        sum += values[c * length + n * image + m];
    sum = block_sum(sum);
    if (threadIdx.x == 0 && n < count)
        rows[n * channels + c] = sum / T(pixels);
}

// --- image augmentation and L2 regularization

// Copy flat images into feature maps. `transforms`, of shape (3, count), holds each image's
// vertical shift, horizontal shift and flip flag. Shifted images are padded with zeros.
// Grid x: feature map elements; grid y: channels
template <typename T>
__global__ void copy_augmented(Index count, Index channels, Index length, Index image,
                               Index row, Index height, Index width, const T* rows,
                               const Index* transforms, T* values)
{
    const int c = blockIdx.y, m = blockIdx.x * blockDim.x + threadIdx.x;
    if (m >= length)
        return;
    const Position at = locate(m, length, image, row, height, width);
    if (!at.pixel)
        return;
    const int y = at.y - int(transforms[at.image]);
    int x = at.x - int(transforms[count + at.image]);
    T value = 0;
    if (y >= 0 && y < height && x >= 0 && x < width) {
        if (transforms[2 * count + at.image])
            x = int(width) - 1 - x;
        value = rows[((at.image * channels + c) * height + y) * width + x];
    }
    values[c * length + m] = value;
}

// parts[block] <- sum of squares of the block's elements of x
template <typename T> __global__ void square_sums(Index n, const T* x, double* parts)
{
    double sum = 0;
    for (Index i = static_cast<Index>(blockIdx.x) * blockDim.x + threadIdx.x; i < n;
         i += static_cast<Index>(gridDim.x) * blockDim.x)
        sum += static_cast<double>(x[i]) * x[i];
    sum = block_sum(sum);
    if (threadIdx.x == 0)
        parts[blockIdx.x] = sum;
}

// loss[0] <- loss[0] + factor * sum of the partial sums, computed by a single block
__global__ void add_penalty(Index parts, double factor, const double* sums, double* loss)
{
    double sum = 0;
    for (Index i = threadIdx.x; i < parts; i += blockDim.x)
        sum += sums[i];
    sum = block_sum(sum);
    if (threadIdx.x == 0)
        loss[0] += factor * sum;
}
