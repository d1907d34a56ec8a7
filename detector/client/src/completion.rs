//! Completions: a script for a shell that completes `kubectl-detector`, and answers to kubectl, which completes
//! `kubectl detector` itself.

use clap::builder::StyledStr;
use clap::{Arg, ArgMatches, Command, ValueHint};
use clap_complete::Shell;

/// kubectl asks a program with this name in PATH for the completions of the plugin.
pub(crate) const PROGRAM: &str = "kubectl_complete-detector";

/// The last line of an answer, a `ShellCompDirective` of cobra: whether the shell offers files if there is no candidate.
const FILES: &str = ":0\n";
const NO_FILES: &str = ":4\n";

pub(crate) fn command() -> Command {
    Command::new("completion")
        .about("Print a script with which a shell completes kubectl-detector")
        .after_help(format!(
            "For `kubectl detector`, put a link or a copy of this program with the name {PROGRAM} into your PATH."
        ))
        .arg(
            Arg::new("shell")
                .value_name("SHELL")
                .required(true)
                .value_parser(clap::value_parser!(Shell)),
        )
}

/// The script for the shell in these options.
pub(crate) fn script(mut program: Command, options: &ArgMatches) -> String {
    let (name, mut script) = (program.get_name().to_owned(), Vec::new());
    if let Some(&shell) = options.get_one::<Shell>("shell") {
        clap_complete::generate(shell, &mut program, name, &mut script);
    }
    // For bash, clap_complete 4.6 spells a hyphen in the program's name in two ways, and then finds no subcommand.
    String::from_utf8_lossy(&script).replace("kubectl__subcmd__detector", "kubectl__detector")
}

/// The answer to kubectl. `words` follow `kubectl detector`, and the last one is incomplete.
pub(crate) fn for_kubectl(mut program: Command, words: &[String]) -> String {
    program.build();
    let (last, before) = words
        .split_last()
        .map_or(("", words), |(last, before)| (last, before));
    let mut command = &program;
    // The option whose value comes next.
    let mut option = None;
    for word in before {
        if option.take().is_none() {
            command = command.find_subcommand(word).unwrap_or(command);
            option = option_with_value(command, word);
        }
    }
    let (option, start) = match last.split_once('=') {
        Some((flag, start)) if option.is_none() => match option_with_value(command, flag) {
            None => return NO_FILES.to_owned(),
            option => (option, start),
        },
        _ => (option, last),
    };
    let candidates: Vec<(String, Option<&StyledStr>)> = if option.is_none() && start.starts_with('-') {
        let flag = |option: &'_ Arg| Some(format!("--{}", option.get_long()?));
        let options = command.get_arguments();
        options
            .filter_map(|option| Some((flag(option)?, option.get_help())))
            .collect()
    } else if let Some(argument) = option.or_else(|| command.get_positionals().next()) {
        if argument.get_value_hint() == ValueHint::AnyPath {
            return FILES.to_owned();
        }
        let values = argument.get_possible_values();
        values
            .iter()
            .map(|value| (value.get_name().to_owned(), None))
            .collect()
    } else {
        let commands = command.get_subcommands();
        commands
            .map(|command| (command.get_name().to_owned(), command.get_about()))
            .collect()
    };
    let candidates = candidates.iter().filter(|(word, _)| word.starts_with(start));
    let lines = candidates.map(|(word, help)| match help {
        Some(help) => format!("{word}\t{help}\n"),
        None => format!("{word}\n"),
    });
    lines.chain([NO_FILES.to_owned()]).collect()
}

fn option_with_value<'a>(command: &'a Command, flag: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|option| {
        let long = option.get_long().map(|name| format!("--{name}"));
        let short = option.get_short().map(|letter| format!("-{letter}"));
        option.get_action().takes_values() && [long, short].iter().flatten().any(|name| name == flag)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn kubectl_gets_commands_options_and_values() {
        for (typed, expected) in [
            ("st", "status :4"),
            ("--context status ch", "check :4"),
            ("--as=jane un", "uninstall :4"),
            ("status --w", "--watch :4"),
            ("status --watch --as-g", "--as-group :4"),
            ("status -o ", "text json :4"),
            ("status --output=j", "json :4"),
            ("completion z", "zsh :4"),
            ("plan ", ":4"),
            ("plan n1 --from ", ":0"),
            ("--kubeconfig=", ":0"),
            ("nothing --nothing=", ":4"),
        ] {
            let words: Vec<_> = typed.split(' ').map(str::to_owned).collect();
            let answer = super::for_kubectl(crate::command(), &words);
            let words: Vec<_> = answer
                .lines()
                .filter_map(|line| line.split('\t').next())
                .collect();
            assert_eq!(words.join(" "), expected, "{typed}");
        }
        assert!(super::for_kubectl(crate::command(), &[]).starts_with("check\t"));
    }
}
