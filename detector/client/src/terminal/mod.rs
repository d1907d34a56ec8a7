//! IO: the output, the questions and the waits of all subcommands.

pub(crate) mod paragraph;

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use anyhow::Context;
use clap::{Arg, ArgAction, ArgMatches};

use detector_support::text;

/// The option `--output`. [`detector_options::is_json`] reads it.
pub(crate) fn output() -> Arg {
    detector_options::output("text")
        .short('o')
        .help("Format of the answer: text or json")
}

/// The option `--yes`. [`confirm`] reads it.
pub(crate) fn yes() -> Arg {
    Arg::new("yes")
        .long("yes")
        .short('y')
        .action(ArgAction::SetTrue)
        .help("Answer yes to all questions. Without a terminal, this is necessary.")
}

/// Asks the user, unless `--yes` is given.
///
/// # Errors
/// There is no terminal for the question.
pub(crate) fn confirm(options: &ArgMatches, question: &str) -> anyhow::Result<bool> {
    if options.get_flag("yes") {
        return Ok(true);
    }
    anyhow::ensure!(
        io::stdin().is_terminal(),
        "{question} Standard input is no terminal: give --yes if you agree"
    );
    let mut errors = io::stderr().lock();
    write!(errors, "{} (y/N) ", text::clean(question)).context("standard error")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).context("standard input")?;
    Ok(["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()))
}

/// Writes text to standard output, without characters that change the terminal.
pub(crate) fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text::clean(text).as_bytes())
        .and_then(|()| out.flush())
        .context("standard output")
}

/// Writes each line of a text to standard error, as a warning.
pub(crate) fn warn(text: &str) {
    text.lines()
        .for_each(|line| print_error(&format!("warning: {line}")));
}

/// Writes a line to standard error. It ignores a failure, as nothing else can be done.
pub(crate) fn print_error(line: &str) {
    let _ignored = writeln!(io::stderr().lock(), "{}", text::clean(line));
}

#[expect(
    clippy::disallowed_methods,
    reason = "a user waits for a change in the cluster"
)]
pub(crate) async fn pause(length: Duration) {
    tokio::time::sleep(length).await;
}

/// Whether the reader of the output needs no more of it, as `head` does after some lines.
pub(crate) fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let error: Option<&io::Error> = error.downcast_ref();
    error.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}
