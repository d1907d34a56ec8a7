//! IO: connections to a server, directly or through a proxy.

use std::time::Duration;

use anyhow::{Context, anyhow};
use hyper::Uri;
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::TokioExecutor;
use kube::client::retry::RetryPolicy;
use kube::client::{Body, ClientBuilder, ConfigExt};
use kube::config::{Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use tower::retry::RetryLayer;
use tower::{BoxError, ServiceBuilder, ServiceExt, service_fn};

use super::proxy::{INVALID, Protocol, Proxy, port};
use detector_support::credential_plugin::Plugin;
use detector_support::{kubeconfig, tls};

/// Time limit of a connection and of a pause in an answer. The server may be far away.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// Selects a context of a kubeconfig, or the current one.
pub(super) fn configure(file: Kubeconfig, context: Option<&String>) -> anyhow::Result<Config> {
    kubeconfig::select(file, context).map_err(|error| match error.downcast_ref() {
        Some(KubeconfigError::ParseProxyUrl(_)) => anyhow!("proxy-url or HTTPS_PROXY {INVALID}"),
        _ => error,
    })
}

/// The client that kube would build, but with this proxy. kube's own cannot log in at a SOCKS proxy, and its features for
/// proxies would make agents refuse a `NO_PROXY` that it cannot parse.
pub(super) fn client(config: &Config, proxy: Option<Proxy>) -> anyhow::Result<Client> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    // As in kubectl, the server's authority also vouches for a proxy with TLS. The user's certificate is not for the proxy.
    let mut first_hop = Config::new(config.cluster_url.clone());
    first_hop.root_cert.clone_from(&config.root_cert);
    first_hop.accept_invalid_certs = config.accept_invalid_certs;
    let first_hop = tls::connector(&first_hop, None, tcp)?;
    let stream = service_fn(move |server: Uri| {
        let (first_hop, proxy) = (first_hop.clone(), proxy.clone());
        async move {
            // TLS with the server comes later, on top of this stream.
            let server: Uri =
                format!("http://{}:{}", server.host().unwrap_or_default(), port(&server)).parse()?;
            let Some(proxy) = proxy else {
                return first_hop.oneshot(server).await;
            };
            let stream = match proxy.protocol.clone() {
                Protocol::Http(login) => {
                    let tunnel = Tunnel::new(proxy.address.clone(), first_hop);
                    let tunnel = login.into_iter().fold(tunnel, Tunnel::with_auth);
                    tunnel.oneshot(server).await.map_err(anyhow::Error::new)
                }
                Protocol::Socks(login) => {
                    let mut socks = SocksV5::new(proxy.address.clone(), first_hop);
                    if let Some((user, password)) = login {
                        socks = socks.with_auth(user, password);
                    }
                    socks.oneshot(server).await.map_err(|error| anyhow!("{error}"))
                }
            };
            stream.context(proxy.to_string()).map_err(BoxError::from)
        }
    });
    let plugin = Plugin::start(&config.auth_info)?;
    let mut connector = TimeoutConnector::new(tls::connector(
        config,
        plugin.as_ref().map(Plugin::certificate),
        stream,
    )?);
    connector.set_connect_timeout(Some(TIMEOUT));
    connector.set_read_timeout(Some(TIMEOUT));
    connector.set_write_timeout(config.write_timeout);
    let client =
        hyper_util::client::legacy::Client::builder(TokioExecutor::new()).build::<_, Body>(connector);
    let stack = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .layer(RetryLayer::new(RetryPolicy::server_retry()))
        .option_layer(kubeconfig::auth_layer(config)?)
        .layer(config.extra_headers_layer()?)
        .option_layer(plugin)
        .map_err(BoxError::from)
        .service(client);
    Ok(ClientBuilder::new(stack, config.default_namespace.clone()).build())
}
