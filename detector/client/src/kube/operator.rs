//! IO: the requests of commands that an operator runs once. They come from a pod with its service account, or from a
//! laptop with kubectl's configuration.

use crate::kube::exchange::Reply;
use detector_core::remediation::api::http::Http;

/// Access to an API server.
pub trait OperatorApi {
    /// Sends a request once.
    ///
    /// # Errors
    /// Why there is no answer.
    fn exchange(&self, http: &Http) -> impl Future<Output = Result<Reply, String>>;
}

/// An API server for tests. It gives its answers in order, and repeats the last one.
#[cfg(test)]
pub(crate) struct Answers {
    answers: Vec<(u16, String)>,
    requests: std::cell::RefCell<Vec<String>>,
}

#[cfg(test)]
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

#[cfg(test)]
impl OperatorApi for Answers {
    async fn exchange(&self, http: &Http) -> Result<Reply, String> {
        let mut requests = self.requests.borrow_mut();
        let answer = self.answers.get(requests.len()).or(self.answers.last());
        requests.push(format!("{} {}", http.method, http.path));
        let (code, body) = answer.cloned().ok_or("no answer")?;
        Ok(Reply {
            code,
            body: body.into_bytes(),
            retry_after: None,
        })
    }
}
