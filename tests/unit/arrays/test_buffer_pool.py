"""The pool of pinned buffers, on ordinary memory."""

import numpy as np

from dsgd_bench.arrays.buffer_pool import BufferPool

FLOAT32 = np.dtype(np.float32)


def test_a_block_is_reused_or_freed_only_after_its_last_view():
    blocks = {}

    def allocate(nbytes):
        block = np.empty(nbytes, np.uint8)
        blocks[block.ctypes.data] = block
        return block.ctypes.data

    pool = BufferPool(allocate, blocks.pop)
    view = pool.empty(257, FLOAT32)[:8].view(np.uint8)
    first = view.ctypes.data
    assert pool.empty(257, FLOAT32).ctypes.data != first
    assert [block.nbytes for block in blocks.values()] == [1028, 1028]
    pool.free_unused()
    assert list(blocks) == [first]
    del view
    assert pool.empty(257, FLOAT32).ctypes.data == first
    assert pool.empty(0, FLOAT32).size == 0
    pool.free_unused()
    assert not blocks
