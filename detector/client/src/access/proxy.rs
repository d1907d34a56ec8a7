//! Chooses the proxy for a server, as kubectl does. This file does no IO.
//!
//! kube's own choice compares `NO_PROXY` with the address of the proxy instead of the server's.

use std::fmt;
use std::net::IpAddr;

use anyhow::Context;
use hyper::Uri;
use hyper::header::HeaderValue;
use hyper_util::client::proxy::matcher::Matcher;

/// The error for a wrong URL. It does not quote the URL, which may have a password.
pub(super) const INVALID: &str = "is not the URL of a proxy; allowed: http://, https:// or socks5://, followed by HOST:PORT or \
                                  USER:PASSWORD@HOST:PORT, with special characters as %XX";

/// A proxy, and the setting that names it.
#[derive(Clone, Debug)]
pub(super) struct Proxy {
    /// Host and port. The scheme is `https` if the proxy itself speaks TLS, and otherwise `http`.
    pub(super) address: Uri,
    pub(super) protocol: Protocol,
    setting: &'static str,
}

/// How a proxy is asked for a connection, and with which credentials.
#[derive(Clone, Debug)]
pub(super) enum Protocol {
    /// `CONNECT`, with the header `Proxy-Authorization`.
    Http(Option<HeaderValue>),
    /// SOCKS 5, with user and password. The proxy resolves names.
    Socks(Option<(String, String)>),
}

impl Proxy {
    /// Parses a URL. Without a scheme, it is an HTTP proxy.
    pub(super) fn parse(url: &str, setting: &'static str) -> anyhow::Result<Self> {
        let parse = || {
            let matcher = Matcher::builder().all(url.trim()).build();
            let proxy = matcher.intercept(&Uri::from_static("https://any"))?;
            let http = Protocol::Http(proxy.basic_auth().cloned());
            let socks = Protocol::Socks(
                proxy
                    .raw_auth()
                    .map(|(user, password)| (user.into(), password.into())),
            );
            let (scheme, default_port, protocol) = match proxy.uri().scheme_str()? {
                "http" => ("http", 80, http),
                "https" => ("https", 443, http),
                "socks5" | "socks5h" => ("http", 1080, socks),
                _ => return None,
            };
            let (host, authority) = (proxy.uri().host()?, proxy.uri().authority()?);
            // Anything else behind the host is a wrong port, or the rest of a password.
            let port = match authority
                .as_str()
                .strip_prefix(host)
                .filter(|_| !host.is_empty())?
            {
                "" => default_port,
                port => port.strip_prefix(':')?.parse::<u16>().ok()?,
            };
            Some(Self {
                address: format!("{scheme}://{host}:{port}").parse().ok()?,
                protocol,
                setting,
            })
        };
        parse().with_context(|| format!("{setting} {INVALID}"))
    }

    /// The proxy for this server by `HTTPS_PROXY` and `NO_PROXY`. `environment` looks up a variable.
    ///
    /// A server without TLS, such as `kubectl proxy`, gets none: most proxies refuse a tunnel to its port.
    pub(super) fn from_environment(
        server: &Uri,
        environment: impl Fn(&str) -> Option<String>,
    ) -> anyhow::Result<Option<Self>> {
        let first = |names: [&'static str; 2]| {
            let value = |name| environment(name).filter(|value| !value.trim().is_empty());
            names.into_iter().find_map(|name| Some((name, value(name)?)))
        };
        let (_, exceptions) = first(["NO_PROXY", "no_proxy"]).unwrap_or_default();
        let is_direct =
            server.scheme_str() == Some("http") || is_loopback(server) || is_excepted(server, &exceptions);
        let proxy = first(["HTTPS_PROXY", "https_proxy"]).filter(|_| !is_direct);
        proxy.map(|(name, url)| Self::parse(&url, name)).transpose()
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = self.address.authority().map_or("", |address| address.as_str());
        write!(f, "proxy {address} (of {})", self.setting)
    }
}

/// The port of a server, also if its URL names none.
pub(super) fn port(server: &Uri) -> u16 {
    let default = if server.scheme_str() == Some("http") {
        80
    } else {
        443
    };
    server.port_u16().unwrap_or(default)
}

fn is_loopback(server: &Uri) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Whether `NO_PROXY` names this server. The matcher knows names, addresses and networks, but no ports or stars.
fn is_excepted(server: &Uri, exceptions: &str) -> bool {
    let own_port = format!(":{}", port(server));
    exceptions.split(',').map(str::trim).any(|entry| {
        let has_port = entry.starts_with('[') || entry.matches(':').count() == 1;
        let host = entry
            .strip_suffix(&own_port)
            .filter(|_| has_port)
            .unwrap_or(entry);
        let host = host.strip_prefix("*.").unwrap_or(host).trim_matches(['[', ']']);
        let matcher = Matcher::builder().all("http://any").no(host).build();
        entry == "*" || matcher.intercept(server).is_none()
    })
}

#[cfg(test)]
mod tests {
    use super::{Protocol, Proxy};

    fn chosen(server: &str, variables: &[(&str, &str)]) -> Option<String> {
        let environment = |name: &str| Some(variables.iter().find(|(key, _)| *key == name)?.1.to_owned());
        let proxy = Proxy::from_environment(&server.parse().unwrap(), environment).unwrap();
        proxy.map(|proxy| proxy.to_string())
    }

    #[test]
    fn only_a_distant_server_with_tls_gets_a_proxy() {
        let all = [
            ("HTTPS_PROXY", "a:1"),
            ("https_proxy", "b:2"),
            ("http_proxy", "c:3"),
        ];
        assert_eq!(
            chosen("https://api.test", &all).unwrap(),
            "proxy a:1 (of HTTPS_PROXY)"
        );
        assert_eq!(chosen("http://api.test", &all), None);
        assert_eq!(
            chosen("https://api.test", &[("HTTP_PROXY", "c:3"), ("ALL_PROXY", "d:4")]),
            None
        );
        for local in [
            "https://127.0.0.1:6443",
            "https://[::1]:6443",
            "https://localhost",
        ] {
            assert_eq!(chosen(local, &all), None, "{local}");
        }
    }

    #[test]
    fn no_proxy_names_the_server() {
        for (server, exceptions, is_direct) in [
            ("api.corp.test", "", false),
            ("api.corp.test", "proxy.test", false),
            ("api.corp.test", "a.test, API.corp.test,", true),
            ("api.corp.test", "corp.test", true),
            ("api.corp.test", ".corp.test", true),
            ("api.corp.test", "*.corp.test", true),
            ("api.corp.test", "rp.test", false),
            ("api.corp.test", "corp.test:443", true),
            ("api.corp.test:6443", "corp.test:443", false),
            ("api.corp.test", "<local>;ü,:,/,[", false),
            ("192.0.2.7:6443", "a.test,*", true),
            ("192.0.2.7:6443", "192.0.2.0/24", true),
            ("192.0.2.7:6443", "192.0.2.8,192.0.2.128/25", false),
            ("192.0.2.7:6443", "192.0.2.7:6443", true),
            ("[2001:db8::7]:6443", "2001:db8::/32", true),
            ("[2001:db8::7]:6443", "[2001:db8::7]:6443", true),
            ("[2001:db8::7]:6443", "2001:db8::7:6443", false),
        ] {
            let variables = [("HTTPS_PROXY", "proxy.test:3128"), ("no_proxy", exceptions)];
            let proxy = chosen(&format!("https://{server}"), &variables);
            assert_eq!(proxy.is_none(), is_direct, "{server}, {exceptions}");
        }
    }

    #[test]
    fn url_gives_protocol_and_port() {
        for (url, address, is_socks) in [
            ("proxy.test:3128", "http://proxy.test:3128/", false),
            ("http://proxy.test/\n", "http://proxy.test:80/", false),
            ("https://u:p@proxy.test", "https://proxy.test:443/", false),
            ("socks5://[::1]", "http://[::1]:1080/", true),
            ("socks5h://proxy.test:9", "http://proxy.test:9/", true),
        ] {
            let proxy = Proxy::parse(url, "proxy-url").unwrap();
            assert_eq!(proxy.address.to_string(), address);
            assert_eq!(matches!(proxy.protocol, Protocol::Socks(_)), is_socks, "{url}");
        }
    }

    #[test]
    fn wrong_url_is_refused_without_its_password() {
        for url in [
            "ftp://u:secret@proxy.test",
            "socks4://u:secret@proxy.test",
            "http://u:secret@proxy.test:70000",
            "http://u:secret/1@proxy.test",
            "http://u:a secret@proxy.test",
            "http://u:secret@:1",
        ] {
            let error = format!("{:#}", Proxy::parse(url, "HTTPS_PROXY").unwrap_err());
            assert!(
                error.starts_with("HTTPS_PROXY is not") && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
