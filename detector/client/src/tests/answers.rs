//! The API server of the tests.

use anyhow::Context;

use detector_k8s::http::Http;
use detector_support::exchange::Reply;
use detector_support::operator::OperatorApi;

/// An API server for tests. It gives its answers in order, and repeats the last one.
pub(crate) struct Answers {
    answers: Vec<(u16, String)>,
    requests: std::cell::RefCell<Vec<String>>,
}

impl Answers {
    /// Takes the status code and the body of each answer.
    pub(crate) fn new(answers: impl Into<Vec<(u16, String)>>) -> Self {
        Self {
            answers: answers.into(),
            requests: std::cell::RefCell::default(),
        }
    }

    /// Method and path of each request.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.borrow().clone()
    }
}

impl OperatorApi for Answers {
    async fn exchange(&self, http: &Http) -> anyhow::Result<Reply> {
        let mut requests = self.requests.borrow_mut();
        let answer = self.answers.get(requests.len()).or(self.answers.last());
        requests.push(format!("{} {}", http.method, http.path));
        let (code, body) = answer.cloned().context("no answer")?;
        Ok(Reply {
            code,
            body: body.into_bytes(),
            retry_after: None,
        })
    }
}
