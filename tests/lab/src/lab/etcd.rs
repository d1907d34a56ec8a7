//! Asks the etcd members of a stacked control plane who leads, and moves the lead. It uses etcd's JSON gateway.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::topology::ETCD_PORT;

/// Time limit of a call.
const LIMIT: Duration = Duration::from_secs(5);

/// A member that answers. The calling thread must be in the lab's network.
pub(super) struct Member {
    address: IpAddr,
    id: Value,
    pub(super) leads: bool,
}

impl Member {
    /// Reads the status of the member at this address.
    pub(super) fn at(address: IpAddr) -> Result<Self> {
        let status = call(address, "status", &json!({}))?;
        let id = status
            .pointer("/header/member_id")
            .with_context(|| format!("etcd's status has no member_id: {status}"))?;
        Ok(Self {
            address,
            id: id.clone(),
            leads: status.get("leader") == Some(id),
        })
    }

    /// Makes another member the leader. Only the leader can do this.
    pub(super) fn hand_over_to(&self, other: &Self) -> Result<()> {
        call(
            self.address,
            "transfer-leadership",
            &json!({"targetID": other.id}),
        )
        .map(drop)
    }
}

/// Calls a method of the maintenance API. With HTTP/1.0, the body of the answer ends with the connection.
fn call(address: IpAddr, method: &str, body: &Value) -> Result<Value> {
    let exchange = || {
        let mut stream = TcpStream::connect_timeout(&(address, ETCD_PORT).into(), LIMIT)?;
        stream.set_read_timeout(Some(LIMIT))?;
        let body = body.to_string();
        let length = body.len();
        let request =
            format!("POST /v3/maintenance/{method} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}");
        stream.write_all(request.as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let (head, body) = answer.split_once("\r\n\r\n").context("no HTTP answer")?;
        ensure!(head.starts_with("HTTP/1.0 200"), "{answer}");
        Ok(serde_json::from_str(body)?)
    };
    exchange().with_context(|| format!("{method} of etcd at {address}"))
}
