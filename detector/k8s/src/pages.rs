//! Lists that are read page by page, because they grow with the cluster. A namespace of 20,000 pods has 250 MB of JSON.
//!
//! All pages of a list show the same moment. [`Read::path`] asks for no page, so a caller that does not use this module
//! still gets the whole list.

use serde::Deserialize;

use crate::call::{Call, build_request};
use crate::http::{Http, segment};
use crate::read::{Answer, Read, parse};
use crate::reply::{self, Outcome, TryResult};
use crate::scope::Scope;
use crate::view::PageMeta;

/// Pods in a page. With 12 kB each, that is 3 MB.
const PODS: usize = 250;

/// Objects of about 1 kB in a page.
const SMALL_OBJECTS: usize = 2_000;

/// The longest list. It has room for more than the 150,000 pods that Kubernetes supports.
pub const MAX_PAGES: usize = 1_000;

/// The API server's token for the rest of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextPage(pub String);

impl NextPage {
    /// Finds the token in the metadata of a page. None: it is the last one.
    #[must_use]
    pub fn after(page: &PageMeta) -> Option<Self> {
        (!page.r#continue.is_empty()).then(|| Self(page.r#continue.clone()))
    }
}

/// The path of the first page of a list, or of a further one.
#[must_use]
pub fn path(list: &str, size: usize, next: Option<&NextPage>) -> String {
    let separator = if list.contains('?') { '&' } else { '?' };
    let token = next.map(|next| format!("&continue={}", segment(&next.0)));
    format!("{list}{separator}limit={size}{}", token.unwrap_or_default())
}

/// None: one answer has all.
const fn page_size(call: &Call) -> Option<usize> {
    match call {
        Call::Read(Read::PodsIn { .. } | Read::PendingPods { .. } | Read::RunningPods { .. }) => Some(PODS),
        Call::Read(Read::Attachments { .. }) => Some(SMALL_OBJECTS),
        _ => None,
    }
}

/// [`build_request`], but a long list asks for one page.
#[must_use]
pub fn request(call: &Call, instance: &str, next: Option<&NextPage>) -> Http {
    let mut http = build_request(call, instance);
    if let Some(size) = page_size(call) {
        http.path = path(&http.path, size, next);
    }
    http
}

/// [`reply::read`] for the answer to [`request`]. With a next page, the result has only a part of the list.
#[must_use]
pub fn read(call: &Call, code: u16, body: &[u8], scope: &Scope) -> (TryResult, Option<NextPage>) {
    #[derive(Deserialize)]
    struct Head {
        #[serde(default)]
        metadata: PageMeta,
    }
    let result = reply::read(call, code, body, scope);
    if page_size(call).is_none() {
        return (result, None);
    }
    match result {
        TryResult::Final(Outcome::Done(_)) => match parse::<Head>(body) {
            Ok(head) => (result, NextPage::after(&head.metadata)),
            Err(reason) => (TryResult::Again(reason), None),
        },
        // The token has expired. That is no refusal, because a new list can succeed.
        TryResult::Final(Outcome::Refused(reason)) if code == 410 => {
            (TryResult::Final(Outcome::GaveUp(reason)), None)
        }
        result => (result, None),
    }
}

/// Appends a page to those before it.
#[must_use]
pub fn join(earlier: Answer, page: Answer) -> Answer {
    match (earlier, page) {
        (Answer::Pods(mut all), Answer::Pods(more)) => {
            all.extend(more);
            Answer::Pods(all)
        }
        (Answer::Attachments(mut all), Answer::Attachments(more)) => {
            all.extend(more);
            Answer::Attachments(all)
        }
        (_, page) => page,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attachments() -> Call {
        Call::Read(Read::Attachments { node: "n1".into() })
    }

    #[test]
    fn only_long_lists_ask_for_pages() {
        let next = NextPage("a+b=".into());
        let pods = |hashes: &[&str]| {
            Call::Read(Read::PodsIn {
                namespace: "shop".into(),
                hashes: hashes.iter().map(|&hash| hash.to_owned()).collect(),
            })
        };
        for (call, next, path) in [
            (pods(&[]), None, "/api/v1/namespaces/shop/pods?limit=250"),
            (
                pods(&["a", "b"]),
                Some(&next),
                "/api/v1/namespaces/shop/pods?labelSelector=pod-template-hash+in+%28a%2Cb%29&limit=250&continue=a%2Bb%3D",
            ),
            (
                attachments(),
                None,
                "/apis/storage.k8s.io/v1/volumeattachments?limit=2000",
            ),
            (Call::Read(Read::node("n1")), None, "/api/v1/nodes/n1"),
        ] {
            assert_eq!(request(&call, "", next).path, path);
        }
    }

    #[test]
    fn empty_page_ends_no_list_and_expired_token_is_no_refusal() {
        let read = |code, body: &str| read(&attachments(), code, body.as_bytes(), &Scope::default());
        let empty = TryResult::Final(Outcome::Done(Answer::Attachments(Vec::new())));
        assert_eq!(
            read(200, r#"{"metadata":{"continue":"t"},"items":[]}"#),
            (empty.clone(), Some(NextPage("t".into())))
        );
        assert_eq!(read(200, r#"{"metadata":{},"items":[]}"#), (empty, None));
        assert_eq!(
            read(410, r#"{"message":"too old"}"#),
            (TryResult::Final(Outcome::GaveUp("410 too old".into())), None)
        );
    }
}
