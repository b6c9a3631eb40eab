/* Kernels of the compression codecs; included by variants.h.
 *
 * codecs.py defines the wire formats. The kernels write the same bytes as the NumPy code
 * there, in host_codecs.py and in remainders.py.
 */
#include "bits.h"
#include "remainders.h"
#include "signs.h"
#include "int4.h" /* after signs.h, which defines SCALE_BYTES */
#include "sixteen_bit.h"
#include "bfloat16_steps.h" /* after sixteen_bit.h */
#include "strided.h"
#include "top_k.h"

static const Kernel TYPED(codec_kernels)[] = {
    ENTRY(write_half, "rB"),
    ENTRY(read_half, "bw"),
    ENTRY(add_half, "bsw"),
    ENTRY(write_bfloat16, "rB"),
    ENTRY(read_bfloat16, "bw"),
    ENTRY(add_bfloat16, "bsw"),
    ENTRY(average_half_pair, "BBw"),
    ENTRY(average_bfloat16_pair, "BBw"),
    ENTRY(extract_bfloat16, "wBss"),
    ENTRY(replace_bfloat16, "wb"),
    ENTRY(allreduce_bfloat16, "Ws"),
    ENTRY(write_bfloat16_sum, "RsB"),
    ENTRY(sum_bfloat16_pairs, "Rso"),
    ENTRY(published_bfloat16_step, "wrBsssssB"),
    ENTRY(push_bfloat16_step, "wbBssssswbBss"),
    ENTRY(write_signs, "rB"),
    ENTRY(read_signs, "bw"),
    ENTRY(add_signs, "bsw"),
    ENTRY(write_int4, "rB"),
    ENTRY(read_int4, "bw"),
    ENTRY(add_int4, "bsw"),
    ENTRY(write_largest, "rBnB"),
    ENTRY(read_largest, "bwn"),
    ENTRY(add_largest, "bswn"),
    ENTRY(write_strided, "rBnn"),
    ENTRY(read_strided, "bwnn"),
    ENTRY(add_strided, "bswnn"),
    ENTRY(publish_remainders, "rBBss"),
    ENTRY(apply_pending, "wBbs"),
    ENTRY(average_remainders, "wBBBs>"),
    {0},
};
