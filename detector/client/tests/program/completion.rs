//! Completions in a shell, and for kubectl.

use std::process::Command;

use crate::PROGRAM;

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn bash_completes_commands_and_options() {
    let script = r#"source <("$0" completion bash)
        COMP_WORDS=(kubectl-detector "$@") COMP_CWORD=$#
        $(complete -p kubectl-detector | sed 's/.*-F \([^ ]*\) .*/\1/') kubectl-detector "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        echo "${COMPREPLY[@]}""#;
    for (typed, expected) in [
        ("un", "uninstall"),
        ("gi", "give-back"),
        ("status --w", "--watch"),
        ("check --as-g", "--as-group"),
    ] {
        let mut bash = Command::new("bash");
        bash.args(["-c", script, PROGRAM]).args(typed.split(' '));
        assert_eq!(output(&mut bash).trim(), expected);
    }
}

#[test]
fn each_shell_has_a_script() {
    for shell in ["elvish", "fish", "powershell", "zsh"] {
        let script = output(Command::new(PROGRAM).args(["completion", shell]));
        assert!(
            ["kubectl-detector", "uninstall", "as-group"]
                .iter()
                .all(|word| script.contains(word)),
            "{shell}"
        );
    }
}

#[test]
fn link_with_another_name_answers_kubectl() {
    let directory = tempfile::tempdir().unwrap();
    let link = directory.path().join("kubectl_complete-detector");
    std::os::unix::fs::symlink(PROGRAM, &link).unwrap();
    assert_eq!(
        output(Command::new(link).args(["status", "-o", ""])),
        "text\njson\n:4\n"
    );
}
