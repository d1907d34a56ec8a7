//! IO: the requests of `detector cluster`. They use kubectl's configuration, with its plugins for credentials.

use std::sync::Arc;

use anyhow::{Context, anyhow};
use clap::ArgMatches;
use hyper::Request;
use kube::core::Status;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use detector_controller::node_incident::NodeIncident;
use detector_core::mesh_status::{KEY, MeshStatus};
use detector_core::names;
use detector_k8s::http::{Http, config_map, get};
use detector_k8s::pages::{self, MAX_PAGES, NextPage};
use detector_k8s::view::{ConfigMapView, PageMeta};
use detector_support::exchange::{Reply, date_ms};
use detector_support::operator::OperatorApi;
use detector_support::text::error_with_causes;

/// Objects in a page of a list, as with kubectl.
const PAGE: usize = 500;

/// Access to a cluster.
#[derive(Clone)]
pub(crate) struct ClusterApi(Arc<Access>);

/// Whether the API server has answered with this status code.
#[must_use]
pub(crate) fn has_code(error: &anyhow::Error, code: u16) -> bool {
    let status: Option<&Status> = error.downcast_ref();
    status.is_some_and(|status| status.code == code)
}

/// Keeps only the answer of the API server. The library would print it three times, with all its fields.
fn shorten(error: kube::Error) -> anyhow::Error {
    match error {
        kube::Error::Api(status) => anyhow::Error::new(*status),
        other => anyhow::Error::new(other),
    }
}

impl OperatorApi for ClusterApi {
    async fn exchange(&self, http: &Http) -> anyhow::Result<Reply> {
        let request = self
            .0
            .request(http)
            .await
            .map_err(|error| anyhow!(error_with_causes(error.as_ref())))?;
        let exchange = async { Reply::read(self.0.client.send(request).await?).await };
        exchange.await.map_err(|error| anyhow!(error_with_causes(&error)))
    }
}

/// A `NodeIncident` with its name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NamedIncident {
    metadata: Name,
    /// Its content.
    #[serde(flatten)]
    pub(crate) report: NodeIncident,
    /// The parts of the object that this version cannot read, each as its place and its value.
    #[serde(skip)]
    pub(crate) unread: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Name {
    name: String,
}

impl NamedIncident {
    /// Name of the object.
    #[must_use]
    pub(crate) fn name(&self) -> &str {
        &self.metadata.name
    }
}

#[derive(Deserialize)]
struct List<T> {
    #[serde(default)]
    metadata: PageMeta,
    /// An empty list of metadata has null here.
    items: Option<Vec<T>>,
}

impl ClusterApi {
    /// Reads kubectl's configuration, with the options of [`crate::access::options`]. Sends nothing yet.
    ///
    /// # Errors
    /// There is no configuration, or it is invalid.
    pub(crate) async fn connect(options: &ArgMatches) -> anyhow::Result<Self> {
        Ok(Self(Arc::new(Access::new(options).await?)))
    }

    /// Sends a request. None: the object does not exist.
    ///
    /// # Errors
    /// There is no answer, or the API server refuses the request. The error names both.
    pub(crate) async fn send<T: DeserializeOwned>(&self, http: &Http) -> anyhow::Result<Option<T>> {
        self.answer(http, self.0.request(http).await?).await
    }

    async fn answer<T: DeserializeOwned>(
        &self,
        http: &Http,
        request: Request<Vec<u8>>,
    ) -> anyhow::Result<Option<T>> {
        match self.0.client.request::<T>(request).await {
            Ok(answer) => Ok(Some(answer)),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            Err(error) => Err(shorten(error).context(format!("{} {}", http.method, http.path))),
        }
    }

    /// Reads an object. None: it does not exist.
    ///
    /// # Errors
    /// As for [`Self::send`].
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Option<T>> {
        self.send(&get(path.to_owned())).await
    }

    /// Reads a list, page by page. It is empty if there is no such resource.
    ///
    /// # Errors
    /// As for [`Self::send`].
    pub(crate) async fn list<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Vec<T>> {
        let (mut all, mut next) = (Vec::new(), None);
        // An error names the list, and not its page.
        let list = get(path.to_owned());
        for _ in 0..MAX_PAGES {
            let page = get(pages::path(path, PAGE, next.as_ref()));
            let request = self.0.request(&page).await?;
            let Some(page) = self.answer::<List<T>>(&list, request).await? else {
                return Ok(Vec::new());
            };
            all.extend(page.items.unwrap_or_default());
            next = NextPage::after(&page.metadata);
            if next.is_none() {
                return Ok(all);
            }
        }
        anyhow::bail!("GET {path}: the list has more than {MAX_PAGES} pages of {PAGE} objects")
    }

    /// The same, but in one request. The path may set a limit, or allow an answer from the API server's cache.
    ///
    /// # Errors
    /// As for [`Self::send`].
    pub(crate) async fn list_once<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Vec<T>> {
        let list: Option<List<T>> = self.get(path).await?;
        Ok(list.and_then(|list| list.items).unwrap_or_default())
    }

    /// The time of the API server in ms since the epoch. The clock of a laptop may be wrong.
    ///
    /// # Errors
    /// There is no answer, or it has no date.
    pub(crate) async fn time_ms(&self) -> anyhow::Result<u64> {
        const PATH: &str = "/version";
        let request = self.0.request(&get(PATH.to_owned())).await?;
        let answer = self
            .0
            .client
            .send(request)
            .await
            .with_context(|| format!("GET {PATH}"))?;
        let time = date_ms(answer.headers()).and_then(|time| u64::try_from(time).ok());
        time.with_context(|| format!("GET {PATH}: the answer has no header `Date`; a proxy may remove it"))
    }

    /// Reads the state of the mesh. None: no steward has written it yet.
    ///
    /// # Errors
    /// As for [`Self::send`], or the text is of another version.
    pub(crate) async fn mesh_status(&self) -> anyhow::Result<Option<MeshStatus>> {
        let map: Option<ConfigMapView> = self.get(&config_map(names::STATUS)).await?;
        let text = map.as_ref().and_then(|map| map.data.get(KEY));
        text.map(|text| MeshStatus::decode(text))
            .transpose()
            .map_err(anyhow::Error::msg)
    }
}

#[cfg(test)]
mod tests {
    use super::{Status, has_code, shorten};

    #[test]
    fn refusal_is_printed_once() {
        let status = Status {
            code: 403,
            message: "jane cannot list nodes".to_owned(),
            reason: "Forbidden".to_owned(),
            ..Status::default()
        };
        let error = shorten(kube::Error::Api(Box::new(status))).context("GET /api/v1/nodes");
        assert!(has_code(&error, 403) && !has_code(&error, 409));
        assert_eq!(
            format!("{error:#}"),
            "GET /api/v1/nodes: jane cannot list nodes: Forbidden"
        );
    }
}
