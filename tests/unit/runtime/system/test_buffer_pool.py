"""The pool of buffers for scans."""

from runtime.system.buffer_pool import BufferPool

_SIZE = 16384


def test_a_buffer_is_reused_only_after_its_last_view_is_dropped():
    pool = BufferPool(1, _SIZE)
    part = pool.take(_SIZE)[100:200]
    assert pool.take(_SIZE) is None
    del part
    assert len(pool.take(_SIZE - 1)) == _SIZE - 1


def test_sizes_that_do_not_fit_a_buffer_get_none():
    pool = BufferPool(1, _SIZE)
    assert [pool.take(size) for size in (_SIZE // 2, _SIZE + 1)] == [None, None]


def test_only_the_memory_of_free_buffers_is_released():
    pool = BufferPool(2, _SIZE)
    kept, dropped = pool.take(_SIZE), pool.take(_SIZE)
    kept[:] = dropped[:] = b"x" * _SIZE
    del dropped
    pool.release_free_memory()
    assert (kept, pool.take(_SIZE)) == (b"x" * _SIZE, bytes(_SIZE))
