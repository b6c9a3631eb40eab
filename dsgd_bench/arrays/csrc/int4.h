/* Kernels of the 4-bit codec; included by codecs.h. */
#ifndef DSGD_INT4_H
#define DSGD_INT4_H

enum { INT4_GROUP = 128, INT4_GROUP_BYTES = SCALE_BYTES + INT4_GROUP / 2 };

static inline bool holds_int4(const Argument *encoded, size_t n) {
    const size_t groups = (n + INT4_GROUP - 1) / INT4_GROUP;
    return encoded->bytes == SCALE_BYTES * groups + (n + 1) / 2;
}
#endif

static inline int32_t TYPED(int4_code)(real x, real scale) {
    real level = x / scale;
    level = level < -7 ? -7 : level;
    level = level > 7 ? 7 : level;
    return (int32_t)(level + (real)8.5);
}

/* Encode one group of n elements. Inlining gives whole groups a constant n. */
static inline __attribute__((always_inline)) void
TYPED(write_int4_group)(const real *x, size_t n, uint8_t *encoded) {
    TYPED(Magnitude) largest = 0;
    for (size_t i = 0; i < n; i++) {
        const TYPED(Magnitude) magnitude = TYPED(magnitude)(x[i]);
        largest = magnitude > largest ? magnitude : largest;
    }
    const real bound = REAL_BITS == 32 ? float_of_bits(largest) : double_of_bits(largest);
    const float rounded = (float)(bound / 7), scale = rounded < INFINITY ? rounded : NAN;
    const size_t pairs = n / 2, half = n - pairs;
    uint8_t *codes = encoded + SCALE_BYTES;
    *(unaligned_float *)encoded = scale;
    if (!(scale > 0)) {
        memset(codes, 0x88, half);
        return;
    }
    FOR_EACH(k, pairs)
        codes[k] = TYPED(int4_code)(x[k], scale) | TYPED(int4_code)(x[half + k], scale) << 4;
    if (n % 2) codes[pairs] = TYPED(int4_code)(x[pairs], scale) | 0x80;
}

KERNEL(write_int4) {
    if (!holds_int4(&arg[1], n)) return false;
    const real *x = arg[0].data;
    uint8_t *encoded = arg[1].data;
    size_t start = 0;
    for (; n - start >= INT4_GROUP; start += INT4_GROUP, encoded += INT4_GROUP_BYTES) {
        for (size_t i = 0; i < INT4_GROUP; i += CHUNK_BYTES / sizeof(real))
            PREFETCH(start + i, n, x);
        TYPED(write_int4_group)(x + start, INT4_GROUP, encoded);
    }
    if (start < n) TYPED(write_int4_group)(x + start, n - start, encoded);
    return true;
}

static inline __attribute__((always_inline)) void
TYPED(decode_int4_group)(const uint8_t *encoded, real weight, bool accumulate, real *out,
                         size_t n) {
    const real scale = *(const unaligned_float *)encoded;
    const uint8_t *codes = encoded + SCALE_BYTES;
    const size_t pairs = n / 2, half = n - pairs;
    FOR_EACH(k, half) {
        const real value = (real)((codes[k] & 15) - 8) * scale;
        out[k] = accumulate ? out[k] + weight * value : value;
    }
    FOR_EACH(k, pairs) {
        const real value = (real)((codes[k] >> 4) - 8) * scale;
        out[half + k] = accumulate ? out[half + k] + weight * value : value;
    }
}

static inline __attribute__((always_inline)) void
TYPED(decode_int4)(const uint8_t *encoded, real weight, bool accumulate, real *out, size_t n) {
    size_t start = 0;
    for (; n - start >= INT4_GROUP; start += INT4_GROUP, encoded += INT4_GROUP_BYTES) {
        for (size_t i = 0; i < INT4_GROUP; i += CHUNK_BYTES / sizeof(real))
            PREFETCH(start + i, n, out);
        TYPED(decode_int4_group)(encoded, weight, accumulate, out + start, INT4_GROUP);
    }
    if (start < n) TYPED(decode_int4_group)(encoded, weight, accumulate, out + start, n - start);
}

KERNEL(read_int4) {
    if (!holds_int4(&arg[0], n)) return false;
    TYPED(decode_int4)(arg[0].data, 1, false, arg[1].data, n);
    return true;
}

KERNEL(add_int4) {
    if (!holds_int4(&arg[0], n)) return false;
    TYPED(decode_int4)(arg[0].data, arg[1].number, true, arg[2].data, n);
    return true;
}
