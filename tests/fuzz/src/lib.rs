//! Fuzz targets for all code that reads untrusted bytes.
//!
//! A target reads any bytes as a script, and runs the script against the code under test. It panics if a rule
//! is broken. The fuzzer (`cargo xtask fuzz`) looks for such bytes. `tests/replay.rs` runs all inputs that
//! were kept.
//!
//! | target | under test | rules |
//! |---|---|---|
//! | [`echo`] | the responder of the kernel program | only `seen_at` changes before the tag is checked; content of an echo |
//! | [`sealed`] | channels of two members, and a hostile third | a message is received only if it was sent, once, and by a current incarnation |
//! | [`incident`] | lines of the incident file | a record stays the same when it is written again |
//! | [`roster`] | static roster, shards, copy, key file | the same, within limits; errors name the place |
//! | [`config`] | file, environment, flags | valid values are in their range; errors name the field, the value and what is allowed |
#![expect(clippy::expect_used, reason = "a broken rule ends the run")]

use arbitrary::{Arbitrary, Unstructured};

pub mod config;
pub mod echo;
pub mod incident;
pub mod roster;
pub mod sealed;

/// The sources of the kernel programs. They are included by their path, as their package has only a binary.
#[path = "../../../detector-ebpf/src"]
#[expect(
    clippy::cast_possible_truncation,
    reason = "their own package expects this too"
)]
#[cfg_attr(
    clippy,
    expect(
        dead_code,
        reason = "some functions are only used by the entry points, which are not included"
    )
)]
mod kernel {
    pub(crate) mod frame;
    pub(crate) mod headers;
    pub(crate) mod ip_headers;
    pub(crate) mod responder;
}
// The sources refer to each other by these names.
use kernel::{frame, headers, ip_headers, responder};

/// A fuzz target.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Name of the target, and of the folder with its corpus.
    pub name: &'static str,
    /// Runs the target. It panics if these bytes break a rule.
    pub run: fn(&[u8]),
    /// The first inputs. The code under test writes them, so they are never out of date.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Length of the longest useful input, in bytes.
    pub longest: usize,
}

/// All targets.
pub const TARGETS: [Target; 5] = [
    Target {
        name: "echo",
        run: echo::run,
        seeds: echo::seeds,
        longest: 2_048,
    },
    Target {
        name: "sealed",
        run: sealed::run,
        seeds: sealed::seeds,
        longest: 2_048,
    },
    Target {
        name: "incident",
        run: incident::run,
        seeds: incident::seeds,
        longest: 4_096,
    },
    Target {
        name: "roster",
        run: roster::run,
        seeds: roster::seeds,
        longest: 4_096,
    },
    Target {
        name: "config",
        run: config::run,
        seeds: config::seeds,
        longest: 2_048,
    },
];

/// Finds the target with this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

/// The next value of a script. At the end of the script, this is zero.
fn next<'a, T: Arbitrary<'a> + Default>(script: &mut Unstructured<'a>) -> T {
    script.arbitrary().unwrap_or_default()
}

/// The next bytes of a script: a length of 16 bits, then this many bytes. If fewer are left, it returns
/// those.
fn next_bytes<'a>(script: &mut Unstructured<'a>) -> &'a [u8] {
    let length = usize::from(next::<u16>(script)).min(script.len());
    script.bytes(length).unwrap_or_default()
}

/// One element of `all`, which the script chooses. None if `all` is empty.
fn pick<'a, T>(script: &mut Unstructured<'_>, all: &'a [T]) -> Option<&'a T> {
    let index = usize::from(next::<u16>(script));
    all.get(index.checked_rem(all.len())?)
}
