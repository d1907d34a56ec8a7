//! IO: finds the oops or panic of an earlier boot (systemd-pstore(8)).
//!
//! A kernel that crashes saves the end of its log in the firmware or in reserved memory. The next kernel shows these
//! records in `/sys/fs/pstore`, and systemd may move them to a directory of its own.

use std::cmp::Reverse;
use std::fs::{self, File, Metadata};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use super::log_rules::meaning;
use super::rules::Problem;
pub use detector_support::crash::Crash;

const PSTORE: &str = "sys/fs/pstore";
const ARCHIVE: &str = "var/lib/systemd/pstore";

/// systemd makes directories for the time and for the number of a crash.
const ARCHIVE_DEPTH: usize = 2;

/// The records of one crash are at most so many seconds apart. The same holds for the clock early in a boot and later.
const SLACK: i64 = 60;

/// A record with an earlier time than this (2001) was written without a clock.
const FIRST_TIME: i64 = 1_000_000_000;

/// EFI stores about 1 KiB in a record, and ramoops a whole log.
const MAX_RECORDS: usize = 64;
const MAX_RECORD: u64 = 1 << 20;

/// Longest quotation of a message, in characters. Three of them fit into the note of an Event.
const MAX_QUOTED: usize = 64;

/// Finds the newest crash. `root` is the host's root directory, and `booted` the start of this boot in Unix time.
#[must_use]
pub fn last_crash(root: &Path, booted: i64) -> Option<Crash> {
    // systemd keeps its copies for ever. Those of the last boot were made during this one.
    let archived = records(&root.join(ARCHIVE), ARCHIVE_DEPTH).into_iter();
    let mut all = records(&root.join(PSTORE), 0);
    all.extend(archived.filter(|(_, file)| file.ctime() >= booted - SLACK));
    all.sort_by_key(|(_, file)| Reverse(file.mtime()));
    let parts = all.iter().take(MAX_RECORDS);
    let mut parts: Vec<_> = parts
        .filter_map(|(path, file)| Some((file.mtime(), Part::read(path)?)))
        .collect();
    let (newest, _) = *parts.first()?;
    parts.retain(|(time, _)| *time >= newest - SLACK);
    // Part 1 has the end of the log.
    parts.sort_by_key(|(_, part)| (part.dump, Reverse(part.number)));
    let at = if newest < FIRST_TIME {
        booted
    } else {
        newest.min(booted)
    };
    Some(Crash {
        at: Timestamp::from_second(at).ok()?,
        cause: cause(parts.iter().flat_map(|(_, part)| &part.messages)),
    })
}

fn records(directory: &Path, depth: usize) -> Vec<(PathBuf, Metadata)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(file) if file.is_dir() && depth > 0 => found.extend(records(&entry.path(), depth - 1)),
            Ok(file) if file.is_file() && entry.file_name().to_string_lossy().starts_with("dmesg-") => {
                found.push((entry.path(), file));
            }
            _ => {}
        }
    }
    found
}

/// A record, which starts with a line like `Panic#1 Part2`.
struct Part {
    dump: u32,
    number: u32,
    messages: Vec<CrashMessage>,
}

enum CrashMessage {
    /// The text, and whether it usually follows another one about the same fault.
    Fault(String, bool),
    Function(String),
    Panic(String),
}

impl Part {
    /// None: the record cannot be read, or it is the log of an orderly shutdown.
    fn read(path: &Path) -> Option<Self> {
        let mut bytes = Vec::new();
        File::open(path)
            .ok()?
            .take(MAX_RECORD)
            .read_to_end(&mut bytes)
            .ok()?;
        let text = String::from_utf8_lossy(&bytes);
        let (title, log) = text.split_once('\n')?;
        let numbers = title.strip_prefix("Panic#").or(title.strip_prefix("Oops#"))?;
        let (dump, number) = numbers.split_once(" Part")?;
        Some(Self {
            dump: dump.parse().ok()?,
            number: number.parse().ok()?,
            messages: log.lines().filter_map(crash_message).collect(),
        })
    }
}

/// Reads a line like `<1>[   12.345678] BUG: …`.
fn crash_message(line: &str) -> Option<CrashMessage> {
    let (priority, mut message) = line.strip_prefix('<')?.split_once('>')?;
    // A process wrote the messages of other facilities.
    priority.parse::<u8>().ok().filter(|priority| *priority < 8)?;
    while let Some((time, after)) = message.strip_prefix('[').and_then(|rest| rest.split_once(']'))
        && time.ends_with(|last: char| last.is_ascii_digit())
    {
        message = after.trim_start();
    }
    let quote = |text: &str| {
        text.chars()
            .filter(|c| !c.is_control())
            .take(MAX_QUOTED)
            .collect()
    };
    if let Some(why) = message.strip_prefix("Kernel panic - not syncing: ") {
        return Some(CrashMessage::Panic(quote(&format!("panic: {why}"))));
    }
    // The instruction pointer in the kernel, on x86 and on arm64.
    if let Some(place) = message
        .strip_prefix("RIP: 0010:")
        .or(message.strip_prefix("pc : "))
    {
        return Some(CrashMessage::Function(quote(&format!("in {place}"))));
    }
    let meaning = meaning(message);
    let kills = [Problem::KernelOops, Problem::SoftLockup, Problem::HardwareError];
    kills
        .contains(&meaning.event?.problem)
        .then(|| CrashMessage::Fault(quote(message), meaning.is_sequel))
}

/// Joins the last fault, its function, and the panic.
fn cause<'a>(messages: impl Iterator<Item = &'a CrashMessage>) -> String {
    let (mut fault, mut function, mut panic) = (None, None, None);
    for message in messages {
        match message {
            CrashMessage::Fault(_, true) if fault.is_some() && function.is_none() => {}
            CrashMessage::Fault(text, _) => (fault, function) = (Some(text), None),
            CrashMessage::Function(text) => function = function.or(fault.and(Some(text))),
            CrashMessage::Panic(text) => panic = Some(text),
        }
    }
    let words: Vec<&str> = [fault, function, panic]
        .into_iter()
        .flatten()
        .map(String::as_str)
        .collect();
    if words.is_empty() {
        return "pstore has only a part of its log".to_owned();
    }
    words.join("; ")
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::path::Path;
    use std::time::{Duration, UNIX_EPOCH};

    use super::{ARCHIVE, Crash, PSTORE, last_crash};

    const CRASHED: i64 = 1_700_000_000;

    const START: &str = "Panic#1 Part2\n\
        <4>[    9.000000] RIP: 0010:an_earlier_warning+0x1/0x2\n\
        <1>[   70.000001][  T812] BUG: kernel NULL pointer dereference, address: 0000000000000008\n\
        <4>[   70.000002][  T812] Oops: 0000 [#1] SMP\n";

    const END: &str = "Panic#1 Part1\n\
        <4>[   70.000003] RIP: 0010:shop_receive+0x1c/0x90 [shop]\n\
        <12>[   70.000004] BUG: a process wrote this\n\
        <0>[   70.000005] Kernel panic - not syncing: Fatal exception in interrupt\n";

    const NOTE: &str = "an earlier boot crashed at 2023-11-14T22:13:20Z: BUG: kernel NULL pointer dereference, address: \
        0000000000000008; in shop_receive+0x1c/0x90 [shop]; panic: Fatal exception in interrupt";

    fn write(directory: &Path, name: &str, text: &str, time: i64) {
        fs::create_dir_all(directory).unwrap();
        fs::write(directory.join(name), text).unwrap();
        let time = UNIX_EPOCH + Duration::from_secs(time.try_into().unwrap());
        File::open(directory.join(name))
            .unwrap()
            .set_modified(time)
            .unwrap();
    }

    #[test]
    fn newest_crash_is_joined_from_its_parts() {
        for directory in [PSTORE.to_owned(), format!("{ARCHIVE}/1700000000/001")] {
            let root = tempfile::tempdir().unwrap();
            assert_eq!(last_crash(root.path(), CRASHED + 90), None);
            let directory = root.path().join(directory);
            write(&directory, "dmesg-efi-1", END, CRASHED);
            write(&directory, "dmesg-efi-2", START, CRASHED - 1);
            write(
                &directory,
                "dmesg-efi-3",
                "Oops#2 Part1\n<1>BUG: older\n",
                CRASHED - 900,
            );
            write(&directory, "dmesg-efi-4", "Shutdown#1 Part1\n", CRASHED + 80);
            let crash = last_crash(root.path(), CRASHED + 90).unwrap();
            assert_eq!(crash.note(), NOTE);
            assert_eq!(Crash::from_note(&format!("all is well; {NOTE}")), Some(crash));
        }
    }

    #[test]
    fn copy_from_an_earlier_boot_is_ignored() {
        let root = tempfile::tempdir().unwrap();
        write(&root.path().join(ARCHIVE), "dmesg-ramoops-0", END, CRASHED);
        let tomorrow = i64::try_from(crate::clock::wall().ms / 1_000).unwrap() + 86_400;
        assert_eq!(last_crash(root.path(), tomorrow), None);
    }

    #[test]
    fn record_without_a_time_gets_that_of_the_boot() {
        let root = tempfile::tempdir().unwrap();
        write(&root.path().join(PSTORE), "dmesg-ramoops-0", END, 70);
        let crash = last_crash(root.path(), CRASHED).unwrap();
        assert_eq!(crash.at.as_second(), CRASHED);
        assert_eq!(crash.cause, "panic: Fatal exception in interrupt");
    }
}
