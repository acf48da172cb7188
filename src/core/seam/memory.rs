//! Memory of the process.

/// Makes the allocator return freed memory to the operating system. The allocator walks all freed
/// memory, which may take milliseconds. Does nothing where the C library has no such call.
pub fn return_memory() {
    #[cfg(all(not(feature = "sim"), target_os = "linux", target_env = "gnu"))]
    // SAFETY: the call takes no pointers, and the allocator locks its own state.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Makes the allocator keep freed buffers of a stream for the next ones. By default it returns them
/// at once, and the kernel must fill each page of the next buffer with zeros. Does nothing where
/// the C library has no such call.
pub fn reuse_buffers() {
    #[cfg(all(not(feature = "sim"), target_os = "linux", target_env = "gnu"))]
    // SAFETY: the calls take no pointers, and the allocator locks its own state.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 8 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 32 << 20);
    }
}
