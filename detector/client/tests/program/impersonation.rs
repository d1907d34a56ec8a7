//! `--as` and its companions.

use serde_json::json;

use crate::servers::Server;
use crate::{Laptop, run};

#[test]
fn flags_replace_the_fields_of_the_kubeconfig() {
    let api = Server::api();
    let laptop = Laptop::new(&api, json!({}), &json!({"as": "joe", "as-groups": ["dev"]}));
    for (flags, expected) in [
        ("", "joe|dev||"),
        ("--as jane", "jane|dev||"),
        ("--as-group a --as-group b", "joe|a,b||"),
        (
            "--as-uid 7 --as-user-extra why=a=b --as-user-extra why=c",
            "joe|dev|7|a=b,c",
        ),
    ] {
        run(laptop.status().args(flags.split_whitespace())).unwrap();
        let headers = api.common(|request| {
            let fields = ["user", "group", "uid", "extra-why"];
            fields
                .map(|field| request.header(&format!("impersonate-{field}")))
                .join("|")
        });
        assert_eq!(headers, expected, "{flags}");
    }
}

#[test]
fn incomplete_impersonation_sends_nothing() {
    let api = Server::api();
    let laptop = Laptop::new(&api, json!({}), &json!({}));
    for (flag, expected) in [
        ("--as-group=a", "give --as USER"),
        ("--as-uid=7", "give --as USER"),
        ("--as-user-extra=a=b", "give --as USER"),
        ("--as-user-extra=a", "allowed: KEY=VALUE"),
        ("--as=", "a value is required"),
    ] {
        let error = run(laptop.status().arg(flag)).unwrap_err();
        assert!(error.contains(expected) && api.take().is_empty(), "{error}");
    }
}
