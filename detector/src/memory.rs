//! IO: locks the memory of the process, and returns memory that only the start needed.

use std::fs;
use std::io;

use rustix::mm::{Advice, MlockAllFlags, madvise, mlockall, munlockall};

/// Locks all present and future pages in memory, as a page fault can delay a timer. A page is locked at its
/// first use. So the unused parts of the stacks of tokio's threads do not count.
///
/// # Errors
/// The process has neither CAP_IPC_LOCK nor a sufficient RLIMIT_MEMLOCK.
pub fn lock() -> io::Result<()> {
    Ok(mlockall(
        MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT,
    )?)
}

/// Lets the allocator return each block of 128 KiB or more as soon as it is free. Otherwise, it keeps such blocks after the
/// first one. The start reads the types of the kernel, which need 8 MiB.
pub fn return_large_blocks() {
    #[cfg(target_env = "gnu")]
    // SAFETY: this call only sets a number of the allocator.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// Returns the memory that the start used and that nothing uses any more: free parts of the heap, and the code of the
/// program. The kernel maps each page of code again at its next use, without a disk.
///
/// # Errors
/// The kernel does not show where the code is.
pub fn return_start_memory() -> io::Result<()> {
    // The kernel takes no page that is locked.
    munlockall()?;
    #[cfg(target_env = "gnu")]
    // SAFETY: this function only gives free memory back. It takes the locks of the allocator.
    unsafe {
        libc::malloc_trim(0);
    }
    let returned = return_code();
    // If the memory could not be locked before, it cannot be locked now. The log has a warning from the start.
    let _ = lock();
    returned
}

/// Unmaps the pages of this program's code. They stay in the page cache while the kernel has room.
fn return_code() -> io::Result<()> {
    let program = fs::read_link("/proc/self/exe")?;
    let maps = fs::read_to_string("/proc/self/maps")?;
    for range in code_ranges(&maps, &program.to_string_lossy()) {
        let start = std::ptr::with_exposed_provenance_mut(range.start);
        // SAFETY: these pages are executable and not writable, and the program never changes its code. So the kernel
        // reads the same bytes from the file again. It refuses writes to the file of a running program.
        unsafe { madvise(start, range.len(), Advice::LinuxDontNeed) }?;
    }
    Ok(())
}

/// Addresses of the executable pages of this file, from the text of `/proc/self/maps`.
fn code_ranges(maps: &str, program: &str) -> Vec<std::ops::Range<usize>> {
    let lines = maps.lines().filter(|line| line.ends_with(program));
    let ranges = lines.filter_map(|line| {
        let mut fields = line.split_whitespace();
        let (start, end) = fields.next()?.split_once('-')?;
        let is_code = fields.next()? == "r-xp";
        let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        (is_code && range.start < range.end).then_some(range)
    });
    ranges.collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{code_ranges, return_start_memory};

    #[test]
    fn only_code_that_cannot_change_is_unmapped() {
        let maps = "\
55d0c0000000-55d0c0534000 r--p 00000000 fd:00 9 /bin/detector
55d0c0534000-55d0c15d8000 r-xp 00533000 fd:00 9 /bin/detector
55d0c15d8000-55d0c1662000 r--p 015d6000 fd:00 9 /bin/detector
55d0c1662000-55d0c1668000 rw-p 0165f000 fd:00 9 /bin/detector
7f0000000000-7f0000001000 r-xp 00000000 fd:00 8 /lib/other
7ffc00000000-7ffc00002000 r-xp 00000000 00:00 0 [vdso]
";
        let ranges = code_ranges(maps, "/bin/detector");
        assert_eq!(
            (ranges.len(), ranges.first()),
            (1, Some(&(0x55d0_c053_4000..0x55d0_c15d_8000)))
        );
        assert!(code_ranges("a line of another kind /bin/detector", "/bin/detector").is_empty());
    }

    #[test]
    fn program_continues_with_less_memory() {
        let anonymous = || {
            let status = fs::read_to_string("/proc/self/status").unwrap();
            let line = status.lines().find(|line| line.starts_with("RssAnon")).unwrap();
            line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap()
        };
        // Small blocks do not return to the kernel by themselves, while a later one is in use.
        let blocks: Vec<Vec<u8>> = (0..40_000_u32)
            .map(|byte| vec![byte.to_le_bytes()[0]; 1_000])
            .collect();
        let kept = vec![1_u8; 1_000];
        let sum: u64 = blocks.iter().flatten().map(|byte| u64::from(*byte)).sum();
        drop(blocks);
        let before = anonymous();
        return_start_memory().unwrap();
        let after = anonymous();
        assert!(after + 10_000 < before, "{before} KiB, then {after} KiB");
        assert!(sum > 0 && kept.iter().all(|byte| *byte == 1));
    }
}
