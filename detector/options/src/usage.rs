//! IO: parses a command line, and prints its help or its error. clap would quote a wrong argument as it is.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, Command};

use detector_support::text::{clean, printable};

/// Parses the words of a command line, which begin with the program.
///
/// # Errors
/// The exit code, after the help, the version or an error was printed.
pub fn parse(command: Command, words: &[OsString]) -> Result<ArgMatches, ExitCode> {
    command.try_get_matches_from(words).map_err(|error| {
        let code = ExitCode::from(if error.use_stderr() { 2 } else { 0 });
        let mut texts = words.iter().map(|word| word.to_string_lossy());
        let _nowhere_to_report = if error.use_stderr() && texts.any(|text| printable(&text) != text) {
            io::stderr().write_all(as_text(error).as_bytes())
        } else {
            error.print()
        };
        code
    })
}

/// The error without colours, and with each argument in its line.
fn as_text(mut error: clap::Error) -> String {
    // A tip repeats the argument within a sentence.
    error.remove(ContextKind::Suggested);
    for kind in [
        ContextKind::InvalidArg,
        ContextKind::InvalidSubcommand,
        ContextKind::InvalidValue,
    ] {
        if let Some(ContextValue::String(text)) = error.get(kind) {
            error.insert(kind, ContextValue::String(printable(text)));
        }
    }
    clean(&error.to_string())
}
