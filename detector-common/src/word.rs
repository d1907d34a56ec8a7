//! A 64-bit word that the kernel programs and userspace share.
//!
//! Records in the maps consist of such words, because one CPU can copy a map value while another CPU writes
//! it. In mapped memory and between programs, an aligned word needs only one load or store. The system calls
//! that read and write a map are different. They copy the value as bytes (`copy_map_value`, a `memcpy`). In
//! practice they copy whole words, but the kernel does not guarantee this. So a record from a system call can
//! mix words of different moments, and even one word can be half old and half new.

#[cfg(not(target_arch = "bpf"))]
use core::sync::atomic::{AtomicU64, Ordering};

/// One word that needs no lock. A word of zero bytes is valid and has the value 0.
#[derive(Debug, Default)]
#[repr(transparent)]
pub struct Word(
    #[cfg(target_arch = "bpf")] core::cell::UnsafeCell<u64>,
    #[cfg(not(target_arch = "bpf"))] AtomicU64,
);

// SAFETY: each access is one aligned load or store of eight bytes, and BPF never splits it. No reference to
// the inner value leaves this type.
#[cfg(target_arch = "bpf")]
unsafe impl Sync for Word {}

#[cfg(target_arch = "bpf")]
impl Word {
    /// The current value.
    #[inline(always)]
    #[must_use]
    pub fn get(&self) -> u64 {
        // SAFETY: the pointer belongs to this word, so it is aligned and valid for eight bytes. BPF reads it
        // with one load.
        unsafe { core::ptr::read_volatile(self.0.get()) }
    }

    /// Replaces the value. If two CPUs write at once, the last write wins completely.
    #[inline(always)]
    pub fn set(&self, value: u64) {
        // SAFETY: the pointer is valid, as in `get`. BPF writes it with one store, and no reference to the
        // inner value exists.
        unsafe { core::ptr::write_volatile(self.0.get(), value) }
    }

    /// Replaces the value if it is still `old`, in one atomic step. Linux before 5.12 rejects each program that
    /// contains this instruction.
    #[inline(always)]
    pub fn compare_and_swap(&self, old: u64, new: u64) {
        // SAFETY: the pointer is valid, as in `get`. The instruction changes only this word and r0. It is written in
        // assembly because `core` has no compare-and-swap for BPF.
        unsafe {
            core::arch::asm!(
                "r0 = cmpxchg_64({word} + 0, r0, {new})",
                word = in(reg) self.0.get(),
                new = in(reg) new,
                inout("r0") old => _,
                options(nostack),
            );
        }
    }
}

#[cfg(not(target_arch = "bpf"))]
impl Word {
    /// The current value.
    #[inline]
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Replaces the value. If two threads write at once, the last write wins completely.
    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Replaces the value if it is still `old`, in one atomic step.
    #[inline]
    pub fn compare_and_swap(&self, old: u64, new: u64) {
        _ = self
            .0
            .compare_exchange(old, new, Ordering::SeqCst, Ordering::Relaxed);
    }
}

impl Word {
    /// Creates a word with this value.
    #[inline(always)]
    #[must_use]
    pub const fn new(value: u64) -> Self {
        #[cfg(target_arch = "bpf")]
        return Self(core::cell::UnsafeCell::new(value));
        #[cfg(not(target_arch = "bpf"))]
        return Self(AtomicU64::new(value));
    }
}

impl Clone for Word {
    fn clone(&self) -> Self {
        Self::new(self.get())
    }
}

const _: () = assert!(size_of::<Word>() == 8 && align_of::<Word>() == 8);
