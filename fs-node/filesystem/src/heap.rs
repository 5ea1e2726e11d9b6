//! Keeps glibc's allocator from holding on to memory that the node has freed.

/// Limits the allocator's arenas if memory is short, unless the user has chosen a limit. Memory that is freed in one
/// arena cannot be reused by the threads of another arena. So a cache that several threads fill one after another can
/// occupy its full size in every arena.
///
/// The limit applies to the whole process, so the program must set it, and not the library. Call this before the first
/// thread starts.
pub fn limit_arenas() {
    #[cfg(target_env = "gnu")]
    if let Some(count) = super::budget::BUDGET.arenas()
        && std::env::var_os("MALLOC_ARENA_MAX").is_none()
    {
        // SAFETY: the call takes no pointer, and changes only how many arenas glibc creates from now on.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, count) };
    }
}

/// Gives the heap's free pages to the kernel. By itself, glibc returns only those at the end of an arena.
pub fn return_free_memory() {
    // SAFETY: the call takes no pointer, and any thread may make it at any time.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}
