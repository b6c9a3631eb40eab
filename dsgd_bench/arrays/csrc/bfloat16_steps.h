/* Passes of the 16-bit exchanges, with the conversions fused in; included by codecs.h.
 *
 * sixteen_bit.py and sixteen_bit_steps.py give the formulas, and compute the same bits.
 */
#ifndef DSGD_BFLOAT16_STEPS_H
#define DSGD_BFLOAT16_STEPS_H

/* Declare the vectors and coefficients of an SGD step; the velocity may be empty. */
#define SGD_ARGUMENTS                                                                  \
    real *x = arg[0].data, *u = has_momentum ? arg[2].data : x;                        \
    const real *g = arg[1].data;                                                       \
    const real lr = arg[3].number, momentum = arg[4].number, decay = arg[5].number;    \
    const real scale = arg[7].number;                                                  \
    const bool decays = arg[5].number != 0, nesterov = arg[6].number != 0;

/* Apply that step to `value`, which is element i of the model. */
#define SGD_ELEMENT(i, value)                                                          \
    {                                                                                  \
        real step = decays ? decay * value + scale * g[i] : scale * g[i];              \
        if (has_momentum) {                                                            \
            const real velocity = momentum * u[i] + step;                              \
            step = nesterov ? momentum * velocity + step : velocity;                   \
            u[i] = velocity;                                                           \
        }                                                                              \
        value -= lr * step;                                                            \
    }

#define PUSH_ELEMENT(i, out)                                                           \
    {                                                                                  \
        real total = x[i];                                                             \
        if (has_step) SGD_ELEMENT(i, total)                                            \
        total += from_bfloat16(arrived[i]);                                            \
        out = total / weight;                                                          \
        const float rounded = round_to_bfloat16(total * share);                        \
        sent[i] = bits_of_float(rounded) >> 16;                                        \
        x[i] = total - rounded;                                                        \
    }
#endif

KERNEL(extract_bfloat16) {
    if (arg[1].bytes != 2 * n) return false;
    real *x = arg[0].data;
    word16 *encoded = arg[1].data;
    const real share = arg[2].number, copies = arg[3].number;
    FOR_EACH_PREFETCHED(i, n, x, PACED(encoded, start_)) {
        const float rounded = round_to_bfloat16(x[i] * share);
        encoded[i] = bits_of_float(rounded) >> 16;
        x[i] -= copies * rounded;
    }
    return true;
}

KERNEL(replace_bfloat16) {
    if (arg[1].bytes != 2 * n) return false;
    real *x = arg[0].data;
    const word16 *encoded = arg[1].data;
    FOR_EACH_PREFETCHED(i, n, x, PACED(encoded, start_))
        x[i] = x[i] - round_to_bfloat16(x[i]) + from_bfloat16(encoded[i]);
    return true;
}

/* Sum `count` rounded elements of all vectors, from `start` on. Store the scaled and
 * rounded sum in `encoded`, or in all vectors if that is NULL. */
static inline __attribute__((always_inline)) void
TYPED(sum_rounded_strip)(const Argument *arg, word16 *encoded, size_t start, size_t count) {
    real total[CHUNK_BYTES / sizeof(real)];
    const real scale = arg[1].number, *first = TYPED(stream)(arg[0].vectors[0], start);
    FOR_EACH(i, count) total[i] = round_to_bfloat16(first[i]);
    for (size_t j = 1; j < arg[0].count; j++) {
        const real *values = TYPED(stream)(arg[0].vectors[j], start);
        FOR_EACH(i, count) total[i] += round_to_bfloat16(values[i]);
    }
    if (encoded) {
        FOR_EACH(i, count) encoded[start + i] = bfloat16_of(total[i] * scale);
        return;
    }
    FOR_EACH(i, count) total[i] = round_to_bfloat16(total[i] * scale);
    for (size_t j = 0; j < arg[0].count; j++) {
        real *out = (real *)arg[0].vectors[j] + start;
        FOR_EACH(i, count) out[i] = total[i];
    }
}

static bool TYPED(sum_rounded)(const Argument *arg, word16 *encoded, size_t n) {
    enum { CHUNK = CHUNK_BYTES / sizeof(real) };
    if (!arg[0].count) return false;
    size_t start = 0;
    for (; n - start >= CHUNK; start += CHUNK)
        TYPED(sum_rounded_strip)(arg, encoded, start, CHUNK);
    TYPED(sum_rounded_strip)(arg, encoded, start, n - start);
    return true;
}

KERNEL(allreduce_bfloat16) { return TYPED(sum_rounded)(arg, NULL, n); }

KERNEL(write_bfloat16_sum) {
    return arg[2].bytes == 2 * n && TYPED(sum_rounded)(arg, arg[2].data, n);
}

/* Sum encoded vectors, which are passed as floats that hold two numbers each. */
KERNEL(sum_bfloat16_pairs) {
    enum { CHUNK = CHUNK_BYTES / sizeof(float) };
    if (REAL_BITS != 32 || !arg[0].count) return false;
    const float scale = arg[1].number;
    for (size_t start = 0; start < n; start += CHUNK) {
        const size_t count = n - start < CHUNK ? n - start : CHUNK;
        float low[CHUNK], high[CHUNK];
        FOR_EACH(i, CHUNK) low[i] = high[i] = -0.0f; /* which changes no sum's sign */
        for (size_t j = 0; j < arg[0].count; j++) {
            const word32 *pairs = (const void *)TYPED(stream)(arg[0].vectors[j], start);
            FOR_EACH(i, count) {
                low[i] += from_bfloat16(pairs[i]);
                high[i] += float_of_bits(pairs[i] & 0xffff0000);
            }
        }
        word32 *out = (word32 *)arg[2].data + start;
        FOR_EACH(i, count)
            out[i] = bits_of_float(round_to_bfloat16(low[i] * scale)) >> 16 |
                     bits_of_float(round_to_bfloat16(high[i] * scale));
    }
    return true;
}

static inline __attribute__((always_inline)) void
TYPED(published_loop)(const Argument *arg, size_t n, bool has_momentum) {
    SGD_ARGUMENTS
    word16 *published = arg[8].data;
    FOR_EACH_PREFETCHED(i, n, x, g, u, PACED(published, start_)) {
        real value = x[i] - round_to_bfloat16(x[i]) + from_bfloat16(published[i]);
        SGD_ELEMENT(i, value)
        x[i] = value;
        published[i] = bits_of_float(round_to_bfloat16(value)) >> 16;
    }
}

KERNEL(published_bfloat16_step) {
    if (arg[8].bytes != 2 * n) return false;
    if (!arg[2].bytes) TYPED(published_loop)(arg, n, false);
    else if (arg[2].bytes == n * sizeof(real)) TYPED(published_loop)(arg, n, true);
    else return false;
    return true;
}

static inline __attribute__((always_inline)) void
TYPED(push_loop)(const Argument *arg, size_t n, bool has_step, bool has_momentum) {
    SGD_ARGUMENTS
    if (!has_step) g = x; /* only prefetched */
    real *z = arg[8].data;
    const word16 *arrived = arg[9].data;
    word16 *sent = arg[10].data;
    const real weight = arg[11].number, share = arg[12].number;
    STREAM_AND_RETURN_IF_LARGE(
        PUSH_ELEMENT, z, n, PREFETCH(start, n, x, g, u, PACED(arrived, start), PACED(sent, start)))
    FOR_EACH_PREFETCHED(i, n, x, g, u, z) PUSH_ELEMENT(i, z[i])
}

/* With an empty gradient, there is no SGD step. */
KERNEL(push_bfloat16_step) {
    if (arg[9].bytes != 2 * n || arg[10].bytes != 2 * n) return false;
    if (!arg[1].bytes) TYPED(push_loop)(arg, n, false, false);
    else if (arg[1].bytes != n * sizeof(real)) return false;
    else if (!arg[2].bytes) TYPED(push_loop)(arg, n, true, false);
    else if (arg[2].bytes == n * sizeof(real)) TYPED(push_loop)(arg, n, true, true);
    else return false;
    return true;
}
