//! `HTTPS_PROXY`, `NO_PROXY` and `proxy-url`.

use serde_json::json;

use crate::servers::{HOST, Server};
use crate::{Laptop, run};

const SCHEMES: [&str; 3] = ["http", "https", "socks5"];

pub(crate) fn url(scheme: &str, proxy: &Server) -> String {
    format!("{scheme}://jane:p%40ss@127.0.0.1:{}", proxy.port)
}

#[test]
fn https_proxy_is_used_unless_no_proxy_names_the_server() {
    for scheme in SCHEMES {
        let (api, proxy) = (Server::api(), Server::proxy(scheme));
        let laptop = Laptop::new(&api, json!({}), &json!({"token": "t"}));
        let mut status = laptop.status();
        status.env("HTTPS_PROXY", url(scheme, &proxy));
        // This is the address of the proxy.
        run(status.env("NO_PROXY", "localhost,127.0.0.1")).unwrap();
        assert_eq!(
            proxy.common(|request| request.target.clone()),
            format!("{HOST}:{}", api.port)
        );
        assert_eq!(api.common(|request| request.header("authorization")), "Bearer t");

        run(status.env("NO_PROXY", format!("*.corp.test,,{HOST}/8"))).unwrap();
        assert!(proxy.take().is_empty() && !api.take().is_empty());
    }
}

#[test]
fn proxy_url_wins_over_the_environment_and_resolves_the_name() {
    for scheme in SCHEMES {
        let (api, proxy, other) = (Server::api(), Server::proxy(scheme), Server::proxy("http"));
        let server = format!("localhost:{}", api.port);
        let cluster = json!({"server": format!("https://{server}"), "proxy-url": url(scheme, &proxy)});
        let laptop = Laptop::new(&api, cluster, &json!({}));
        run(laptop
            .status()
            .env("HTTPS_PROXY", url("http", &other))
            .env("NO_PROXY", "*"))
        .unwrap();
        assert_eq!(proxy.common(|request| request.target.clone()), server);
        assert!(other.take().is_empty());
    }
}

#[test]
fn proxy_that_fails_is_named_and_not_bypassed() {
    let api = Server::api();
    let laptop = Laptop::new(&api, json!({}), &json!({}));
    let error = |url: &str| {
        let error = run(laptop.status().env("HTTPS_PROXY", url)).unwrap_err();
        assert!(!error.contains("secret") && api.take().is_empty(), "{error}");
        error
    };
    for scheme in SCHEMES {
        let address = format!("127.0.0.1:{}", Server::proxy(scheme).port);
        let error = error(&format!("{scheme}://jane:secret@{address}"));
        assert!(
            error.contains(&format!("proxy {address} (of HTTPS_PROXY)")),
            "{error}"
        );
        assert!(error.contains("auth") || error.contains("credentials"), "{error}");
    }
    for login in ["ftp://jane:secret", "http://jane:my secret"] {
        let error = error(&format!("{login}@127.0.0.1:{}", api.port));
        assert!(error.contains("HTTPS_PROXY is not the URL of a proxy"), "{error}");
    }
}
