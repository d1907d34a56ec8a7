//! Finds the processes of a host from outside, by their parents.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Result;
use rustix::process::{Pid, Signal, kill_process};

use crate::proc::Process;

/// Returns a process and all its descendants. For the init of a PID namespace these are all its processes, as
/// orphans become children of init.
pub(crate) fn tree(root: u32) -> Result<Vec<Pid>> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for process in Process::all()? {
        // The process may have ended.
        if let Some(parent) = process.stat().ok().and_then(|stat| stat.parent) {
            let siblings = children.entry(parent.as_raw_pid()).or_default();
            siblings.push(process.id().as_raw_pid());
        }
    }
    let (mut found, mut to_visit) = (Vec::new(), vec![i32::try_from(root)?]);
    while let Some(pid) = to_visit.pop() {
        found.extend(Pid::from_raw(pid));
        to_visit.extend(children.remove(&pid).unwrap_or_default());
    }
    Ok(found)
}

/// Signals a whole tree. Processes may start meanwhile, so this repeats until it finds no new one.
pub(crate) fn signal_tree(root: u32, signal: Signal) -> Result<usize> {
    let mut done: Vec<Pid> = Vec::new();
    loop {
        let new: Vec<_> = tree(root)?
            .into_iter()
            .filter(|pid| !done.contains(pid))
            .collect();
        if new.is_empty() {
            return Ok(done.len());
        }
        for pid in new {
            // The process may have ended meanwhile.
            let _ = kill_process(pid, signal);
            done.push(pid);
        }
    }
}

/// Finds the processes of a tree that run a program in a role. `program` is the name of its file. `role` is the next
/// word on the command line. A script's interpreter may stand before both.
pub fn find_role(root: u32, program: &str, role: &str) -> Result<Vec<Pid>> {
    let is_it = |pair: &[String]| match pair {
        [first, second] => Path::new(first).ends_with(program) && second == role,
        _ => false,
    };
    let mut found = tree(root)?;
    found.retain(|pid| command_line(*pid).windows(2).any(is_it));
    Ok(found)
}

/// Finds the process of a tree that runs this program, from a file of its own or as a subcommand.
pub(crate) fn find_program(root: u32, program: &str) -> Result<Option<Pid>> {
    Ok(tree(root)?.into_iter().find(|pid| runs(*pid, program)))
}

/// The same among the children of a process. So the supervisor's API server is not taken for that of a node.
pub(crate) fn find_child(parent: u32, program: &str) -> Result<Option<Pid>> {
    let parent = Pid::from_raw(i32::try_from(parent)?);
    let is_child = |process: &Process| process.stat().is_ok_and(|stat| stat.parent == parent);
    let children = Process::all()?.into_iter().filter(is_child);
    Ok(children.map(|child| child.id()).find(|pid| runs(*pid, program)))
}

fn runs(process: Pid, program: &str) -> bool {
    let is_it = |word: &String| Path::new(word).ends_with(program);
    command_line(process).iter().take(2).any(is_it)
}

/// Signals the processes that [`find_role`] finds, and returns their number.
pub fn signal_role(root: u32, program: &str, role: &str, signal: Signal) -> Result<usize> {
    let found = find_role(root, program, role)?;
    for pid in &found {
        kill_process(*pid, signal)?;
    }
    Ok(found.len())
}

/// Returns the words of a process's command line. There are none if the process is gone.
pub(crate) fn command_line(pid: Pid) -> Vec<String> {
    let bytes = fs::read(format!("/proc/{}/cmdline", pid.as_raw_pid())).unwrap_or_default();
    bytes
        .split(|byte| *byte == 0)
        .map(|word| String::from_utf8_lossy(word).into_owned())
        .collect()
}
