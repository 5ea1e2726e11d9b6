//! Detects whether the CPU runs under a hypervisor, and reads the CPU's time stamp counter (TSC). The lease clock needs
//! both to detect that a virtual machine was paused. Only x86-64 is supported.

pub(crate) use arch::{is_virtual, ticks};

#[cfg(target_arch = "x86_64")]
mod arch {
    use std::arch::x86_64::{__cpuid, _rdtsc};

    #[allow(unused_unsafe, reason = "only newer compilers take CPUID as safe")]
    pub(crate) fn is_virtual() -> bool {
        const HYPERVISOR: u32 = 1 << 31;
        // SAFETY: every x86-64 CPU has this leaf.
        unsafe { __cpuid(1) }.ecx & HYPERVISOR != 0
    }

    #[inline]
    pub(crate) fn ticks() -> u64 {
        // SAFETY: every x86-64 CPU has the instruction, and it touches no memory.
        unsafe { _rdtsc() }
    }
}

#[cfg(not(target_arch = "x86_64"))]
mod arch {
    pub(crate) const fn is_virtual() -> bool {
        false
    }

    pub(crate) const fn ticks() -> u64 {
        0
    }
}
