/* Kernels of the fp16 and bfloat16 codecs; included by codecs.h. */
#ifndef DSGD_SIXTEEN_BIT_H
#define DSGD_SIXTEEN_BIT_H

/* The address to pass to PREFETCH at element i for a 16-bit vector, which advances more
 * slowly than the reals. */
#define PACED(encoded, i) ((const void *)((uintptr_t)(encoded) - (i) * (sizeof(real) - 2)))

static inline uint16_t bfloat16_of(float x) {
    const uint32_t bits = bits_of_float(x);
    return (x != x ? bits | 0x400000 : bits + 0x8000) >> 16;
}

static inline float from_bfloat16(uint32_t bits) { return float_of_bits(bits << 16); }

/* Round a result of arithmetic, whose NaN is quiet, as bfloat16_of does. Staying in 32 bits
 * spares a vectorized loop the shuffles between two widths. */
static inline float round_to_bfloat16(float x) {
    const uint32_t bits = bits_of_float(x);
    return float_of_bits((x != x ? bits : bits + 0x8000) & 0xffff0000);
}

/* Convert to a float from which fp16 rounds as it would from x itself. A double is
 * truncated, and its last bit set if any was dropped ("round to odd"). */
static inline float narrow_float32(float x) { return x; }
static inline float narrow_float64(double x) {
    const uint64_t bits = bits_of_double(x), dropped = (1u << 29) - 1;
    return double_of_bits((bits | ((bits & dropped) + dropped)) & ~dropped);
}

enum { HALF_INFINITY = 0x7c00, HALF_NAN = 0x7e00, EXPONENT_SHIFT = (127 - 15) << 23 };

static inline uint16_t half_of(float x) {
    const int32_t magnitude = magnitude_float32(x);
    const int32_t normal = (magnitude - EXPONENT_SHIFT + 0xfff + (magnitude >> 13 & 1)) >> 13;
    /* adding 0.5 rounds to steps of 2^-24 */
    const int32_t subnormal = bits_of_float(float_of_bits(magnitude) + 0.5f) & 0x7ff;
    int32_t half = magnitude < EXPONENT_SHIFT + (1 << 23) ? subnormal : normal;
    half = half < HALF_INFINITY ? half : HALF_INFINITY;
    return (x != x ? HALF_NAN : half) | (bits_of_float(x) >> 16 & 0x8000);
}

static inline float from_half(uint32_t bits) {
    const int32_t magnitude = bits & 0x7fff;
    const int32_t shift = magnitude < HALF_INFINITY ? EXPONENT_SHIFT : 2 * EXPONENT_SHIFT;
    const uint32_t normal = (magnitude << 13) + shift;
    const uint32_t subnormal = bits_of_float(magnitude * 0x1p-24f);
    return float_of_bits((magnitude < 0x400 ? subnormal : normal) | (bits & 0x8000) << 16);
}

#if VECTOR_BITS >= 256
/* Convert eight numbers with F16C, which unlike half_of would keep the payload of a NaN. */
static inline void write_eight_halves(const float *x, word16 *encoded) {
    const __m128i halves = _mm256_cvtps_ph(_mm256_loadu_ps(x), _MM_FROUND_TO_NEAREST_INT);
    const __m128i sign = _mm_set1_epi16(INT16_MIN);
    const __m128i limit = _mm_or_si128(_mm_and_si128(halves, sign), _mm_set1_epi16(HALF_NAN));
    _mm_storeu_si128((void *)encoded, _mm_min_epu16(halves, limit));
}

static inline __m256 read_eight_halves(const word16 *encoded) {
    return _mm256_cvtph_ps(_mm_loadu_si128((const void *)encoded));
}

/* Encode eight numbers, and return their rounded values. */
static inline __m256 round_eight_halves(__m256 x, word16 *encoded) {
    write_eight_halves((const float *)&x, encoded);
    return read_eight_halves(encoded);
}
#endif
#endif

KERNEL(write_half) {
    if (arg[1].bytes != 2 * n) return false;
    const real *x = arg[0].data;
    word16 *encoded = arg[1].data;
#if VECTOR_BITS >= 256
    for (; n >= 8; n -= 8, x += 8, encoded += 8) {
        float narrowed[8];
        FOR_EACH(i, 8) narrowed[i] = TYPED(narrow)(x[i]);
        write_eight_halves(REAL_BITS == 32 ? (const void *)x : narrowed, encoded);
    }
#endif
    FOR_EACH(i, n) encoded[i] = half_of(TYPED(narrow)(x[i]));
    return true;
}

KERNEL(read_half) {
    if (arg[0].bytes != 2 * n) return false;
    const word16 *encoded = arg[0].data;
    real *out = arg[1].data;
#if VECTOR_BITS >= 256
    for (; n >= 8; n -= 8, out += 8, encoded += 8) {
        const __m256 decoded = read_eight_halves(encoded);
        FOR_EACH(i, 8) out[i] = decoded[i];
    }
#endif
    FOR_EACH(i, n) out[i] = from_half(encoded[i]);
    return true;
}

KERNEL(add_half) {
    if (arg[0].bytes != 2 * n) return false;
    const word16 *encoded = arg[0].data;
    const real weight = arg[1].number;
    real *out = arg[2].data;
#if VECTOR_BITS >= 256
    for (; n >= 8; n -= 8, out += 8, encoded += 8) {
        const __m256 decoded = read_eight_halves(encoded);
        FOR_EACH(i, 8) out[i] += weight * decoded[i];
    }
#endif
    FOR_EACH(i, n) out[i] += weight * from_half(encoded[i]);
    return true;
}

KERNEL(write_bfloat16) {
    if (arg[1].bytes != 2 * n) return false;
    const real *x = arg[0].data;
    word16 *encoded = arg[1].data;
    FOR_EACH_PREFETCHED(i, n, x, PACED(encoded, start_)) encoded[i] = bfloat16_of(x[i]);
    return true;
}

KERNEL(read_bfloat16) {
    if (arg[0].bytes != 2 * n) return false;
    const word16 *encoded = arg[0].data;
    real *out = arg[1].data;
    FOR_EACH_PREFETCHED(i, n, out, PACED(encoded, start_)) out[i] = from_bfloat16(encoded[i]);
    return true;
}

KERNEL(add_bfloat16) {
    if (arg[0].bytes != 2 * n) return false;
    const word16 *encoded = arg[0].data;
    const real weight = arg[1].number;
    real *out = arg[2].data;
    FOR_EACH_PREFETCHED(i, n, out, PACED(encoded, start_))
        out[i] += weight * from_bfloat16(encoded[i]);
    return true;
}

/* Pairwise averaging; SixteenBitFormat.average_pair gives the formulas. */
KERNEL(average_half_pair) {
    if (arg[0].bytes != 2 * n || arg[1].bytes != 2 * n) return false;
    word16 *own = arg[0].data, *remote = arg[1].data;
    real *remainder = arg[2].data;
#if VECTOR_BITS >= 256 && REAL_BITS == 32
    for (; n >= 8; n -= 8, own += 8, remote += 8, remainder += 8) {
        __m256 total = _mm256_loadu_ps((const void *)remainder);
        total = total + read_eight_halves(own) + read_eight_halves(remote);
        total -= round_eight_halves(total * 0.5f, remote);
        total -= round_eight_halves(total, own);
        _mm256_storeu_ps((void *)remainder, total);
    }
#endif
    FOR_EACH(i, n) {
        real total = remainder[i] + from_half(own[i]) + from_half(remote[i]);
        total -= from_half(remote[i] = half_of(TYPED(narrow)(total / 2)));
        total -= from_half(own[i] = half_of(TYPED(narrow)(total)));
        remainder[i] = total;
    }
    return true;
}

KERNEL(average_bfloat16_pair) {
    if (arg[0].bytes != 2 * n || arg[1].bytes != 2 * n) return false;
    word16 *own = arg[0].data, *remote = arg[1].data;
    real *remainder = arg[2].data;
    FOR_EACH_PREFETCHED(i, n, remainder, PACED(own, start_), PACED(remote, start_)) {
        const real total = remainder[i] + from_bfloat16(own[i]) + from_bfloat16(remote[i]);
        const float sent = round_to_bfloat16(total / 2), kept = round_to_bfloat16(total - sent);
        remainder[i] = total - sent - kept;
        remote[i] = bits_of_float(sent) >> 16;
        own[i] = bits_of_float(kept) >> 16;
    }
    return true;
}
