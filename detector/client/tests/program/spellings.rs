//! YAML in a kubeconfig that kubectl accepts, although it is not what kubectl writes.

use std::fs;

use serde_json::json;

use crate::servers::{Server, authority};
use crate::{Laptop, run};

/// Runs `status` with a kubeconfig whose user has these fields. `contexts` and `rest` are further lines.
fn authorization(contexts: &str, user: &str, rest: &str) -> Result<String, String> {
    let api = Server::api();
    let laptop = Laptop::new(&api, json!({}), &json!({}));
    let (server, authority) = (api.url(), authority());
    let text = format!(
        "current-context: c\nclusters:\n- {{name: c, cluster: {{server: '{server}', certificate-authority-data: {authority}}}}}\n\
         contexts:\n{contexts}- {{name: c, context: {{cluster: c, user: u}}}}\nusers:\n- {{name: u, user: {{{user}}}}}\n{rest}"
    );
    fs::write(laptop.kubeconfig(), text).unwrap();
    let script = r#"printf '{"status": {"token": "%s"}}' "t$#${A-unset}""#;
    fs::write(laptop.0.path().join("plugin"), script).unwrap();
    run(laptop.status().current_dir(&laptop.0))?;
    Ok(api.common(|request| request.header("authorization")))
}

#[test]
fn null_is_an_empty_value() {
    for (user, token) in [
        (
            "token: t, as: joe, as-user-extra: {a: null}, as-groups: null",
            "t",
        ),
        (
            "token: t, extensions: [{name: x}, {name: z, extension: null}]",
            "t",
        ),
        (
            "exec: {command: /bin/sh, args: [plugin], env: null, interactiveMode: '', provideClusterInfo: null}",
            "t0unset",
        ),
        (
            "exec: {command: /bin/sh, args: [plugin, null], env: [{name: A, value: null}]}",
            "t1",
        ),
    ] {
        assert_eq!(
            authorization("", user, ""),
            Ok(format!("Bearer {token}")),
            "{user}"
        );
    }
}

#[test]
fn incomplete_entries_of_other_contexts_do_no_harm() {
    for (contexts, rest) in [
        ("- {name: x, context: {namespace: a}}\n", ""),
        ("- {name: x, context: {cluster: null}}\n", ""),
        ("", "- user: {}\n"),
        ("", "- \n"),
        (
            "",
            "- {name: v, user: {auth-provider: {name: gcp, config: null}}}\n",
        ),
        ("", "- {name: v, user: {auth-provider: {config: {a: null}}}}\n"),
        ("", "---\nnotes\n"),
    ] {
        assert_eq!(
            authorization(contexts, "token: t", rest).as_deref(),
            Ok("Bearer t"),
            "{contexts}{rest}"
        );
    }
}

#[test]
fn last_of_two_equal_keys_wins() {
    assert_eq!(
        authorization("", "token: old, token: new", "").as_deref(),
        Ok("Bearer new")
    );
    let error = authorization("", "token: t", "current-context: other\n").unwrap_err();
    assert!(error.contains("context: other"), "{error}");
}

#[test]
fn token_of_digits_keeps_its_spelling() {
    assert_eq!(authorization("", "token: 0123", "").as_deref(), Ok("Bearer 0123"));
}

#[test]
fn field_of_the_wrong_type_is_refused_and_not_shown() {
    let error = authorization("", "token: [secret]", "").unwrap_err();
    assert!(
        error.contains("wrong type at line 7") && !error.contains("secret"),
        "{error}"
    );
}
