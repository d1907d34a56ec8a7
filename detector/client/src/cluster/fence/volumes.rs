//! IO: finds the volumes that wait for a fence, although their pods are gone.

use anyhow::bail;

use crate::kube::operator::OperatorApi;
use crate::kube::reply::{self, TryResult};
use detector_core::fence::left_claim;
use detector_core::remediation::api::http::build_request;
use detector_core::remediation::api::{Answer, Call, Outcome};
use detector_core::remediation::scope::Scope;

/// `NAMESPACE/NAME` of the claims for whose volumes stewards would fence this node.
pub(super) async fn waiting(
    api: &impl OperatorApi,
    node: &str,
    scope: &Scope,
) -> anyhow::Result<Vec<String>> {
    let read = async |call| read(api, &call, scope).await;
    let mut claims = Vec::new();
    let node = node.to_owned();
    let attachments = read(Call::ListAttachments { node: node.clone() }).await?;
    let (Answer::Attachments(attachments), Answer::Pods(pods)) =
        (attachments, read(Call::ListPods { node }).await?)
    else {
        return Ok(claims);
    };
    for attachment in attachments.iter().filter(|attachment| attachment.can_wait()) {
        let name = attachment.volume.clone();
        let Answer::Volume(volume) = read(Call::ReadVolume { name }).await? else {
            continue;
        };
        if let Some((namespace, claim)) = left_claim(&volume, &pods)
            && let Answer::Namespace {
                opted_out: false,
                is_observed: false,
                ..
            } = read(Call::ReadNamespace {
                name: namespace.clone(),
            })
            .await?
        {
            claims.push(format!("{namespace}/{claim}"));
        }
    }
    Ok(claims)
}

/// [`Answer::Nothing`]: the object does not exist.
async fn read(api: &impl OperatorApi, call: &Call, scope: &Scope) -> anyhow::Result<Answer> {
    let request = build_request(call, "");
    let reply = api.exchange(&request).await.map_err(anyhow::Error::msg)?;
    let reason = match reply::read(call, reply.code, &reply.body, scope) {
        TryResult::Final(Outcome::Done(answer)) => return Ok(answer),
        TryResult::Final(Outcome::Missing) => return Ok(Answer::Nothing),
        TryResult::Final(other) => other.describe(),
        TryResult::Again(reason) => format!("{reason}; try again"),
    };
    bail!("GET {}: {reason}", request.path)
}
